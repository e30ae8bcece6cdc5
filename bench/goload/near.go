package main

// Holdfast with a near cache. Its gets are not linearizable: they may be a second old.

import (
	"time"

	"holdfast.invalid/holdfast"
)

var nearLevel = holdfast.Bounded(time.Second)

func newNear(receivesValues bool) func() client {
	return func() client { return packageClient{cache: connectNear(receivesValues), level: nearLevel} }
}

func connectNear(receivesValues bool) *holdfast.Client {
	config := packageConfig()
	config.NearCache = &holdfast.NearCache{Prefixes: []string{"device/"}, ReceiveValues: receivesValues}
	cache, err := holdfast.Connect(config)
	check("connecting to Holdfast", err)
	return cache
}
