package main

import (
	"context"
	"encoding/json"
	"math"
	"reflect"
	"sync"
	"time"

	"holdfast.invalid/holdfast"
)

type named struct {
	Name string `json:"name"`
}

type withLevel[Level any] struct {
	Name  string `json:"name"`
	Level Level  `json:"level"`
}

type profile struct {
	Name   string           `json:"name"`
	ID     int64            `json:"id"`
	Score  float64          `json:"score"`
	Tags   []string         `json:"tags"`
	Limits map[string]int32 `json:"limits"`
	Born   time.Time        `json:"born"`
	Friend *named           `json:"friend"`
	Extra  any              `json:"extra"`
	secret string
}

func parse[V any](row []byte) (value V) {
	if err := json.Unmarshal(row, &value); err != nil {
		panic(err)
	}
	return value
}

func parseProfile(row []byte) profile {
	given := parse[struct {
		profile
		ID int64 `json:"id,string"`
	}](row)
	value := given.profile
	value.ID = given.ID
	switch value.Extra {
	case "long":
		value.Extra = value.ID
	case "infinity", "unserializable":
		value.Extra = math.Inf(1)
	case "instance":
		value.Extra = named{value.Name}
	case "hidden":
		value.Extra, value.secret = nil, "hidden"
	}
	return value
}

var cachedCalls = map[string]func(context.Context, *holdfast.Client, request) (any, error){
	"named":   cachedCall(parse[named]),
	"leveled": cachedCall(parse[withLevel[int32]]),
	"graded":  cachedCall(parse[withLevel[string]]),
	"profile": cachedCall(parseProfile),
}

// cacheOf returns the same cache for all requests with one client and prefix.
func cacheOf[V any](caches *sync.Map, c *holdfast.Client, r request) (*holdfast.Cache[V], error) {
	created, err := holdfast.NewCache[V](c, holdfast.CacheConfig{Prefix: string(r.Prefix), TTL: time.Hour})
	cache, _ := caches.LoadOrStore(r.Client+string(r.Prefix), created)
	return cache.(*holdfast.Cache[V]), err
}

func cachedCall[V any](uncached func([]byte) V) func(context.Context, *holdfast.Client, request) (any, error) {
	var caches sync.Map
	return func(ctx context.Context, c *holdfast.Client, r request) (any, error) {
		cache, err := cacheOf[V](&caches, c, r)
		if err != nil {
			return nil, err
		}
		hasLoaded := false
		value, err := cache.GetOrLoad(ctx, r.Name, func(context.Context) (V, error) {
			hasLoaded = true
			return uncached(r.Row), nil
		})
		return object{"is_equal": reflect.DeepEqual(value, uncached(r.Row)), "has_loaded": hasLoaded}, err
	}
}
