package holdfast_test

// These examples need a cluster, so they have no output comments and go test only compiles them.

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"log"
	"time"

	"holdfast.invalid/holdfast"
)

// Create one client and share it among all goroutines. Without Config.Endpoints, it reads HOLDFAST_ENDPOINTS.
func ExampleConnect() {
	client, err := holdfast.Connect(holdfast.Config{Timeout: 10 * time.Second})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	visits, err := client.Increment(context.Background(), "visits", 1) // counts once, even if it is retried
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(visits)
}

// Write a key that expires, and read it back. Reads are linearizable by default.
func Example_getAndPut() {
	ctx := context.Background()
	client, err := holdfast.Connect(holdfast.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	_, err = client.Put(ctx, "device/17/mode", []byte("eco"), holdfast.TTL(time.Hour))
	if err != nil {
		log.Fatal(err)
	}
	item, err := client.Get(ctx, "device/17/mode")
	if err != nil {
		log.Fatal(err)
	}
	if item != nil { // a missing key is not an error
		fmt.Printf("%s\n", item.Value) // eco
	}
}

// A session token lets another service read your writes from any replica.
func ExampleClient_SessionToken() {
	ctx := context.Background()

	// The first service writes, and passes its token on, for example in an HTTP header.
	orders, err := holdfast.Connect(holdfast.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer orders.Close()
	_, err = orders.Put(ctx, "order/42/state", []byte("paid"))
	if err != nil {
		log.Fatal(err)
	}
	token, err := orders.SessionToken()
	if err != nil {
		log.Fatal(err)
	}
	header := base64.StdEncoding.EncodeToString(token)

	// The second service merges the token before it reads.
	shipping, err := holdfast.Connect(holdfast.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer shipping.Close()
	received, err := base64.StdEncoding.DecodeString(header)
	if err != nil {
		log.Fatal(err)
	}
	if err := shipping.MergeSessionToken(received); err != nil {
		log.Fatal(err)
	}
	item, err := shipping.Get(ctx, "order/42/state", holdfast.Session)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", item.Value) // paid
}

// An update is a JSON merge patch. Devices need a namespace that does not evict:
//
//	holdfast namespace create fleet --hashed --noevict
func ExampleClient_UpdateDevice() {
	ctx := context.Background()
	fleet, err := holdfast.Connect(holdfast.Config{Namespace: "fleet"})
	if err != nil {
		log.Fatal(err)
	}
	defer fleet.Close()

	for _, patch := range []map[string]any{
		{"brightness": 80, "mode": "eco"},
		{"mode": nil}, // nil deletes a field
	} {
		_, err := fleet.UpdateDevice(ctx, "lamp-17", holdfast.DeviceUpdate{Desired: patch})
		if err != nil {
			log.Fatal(err)
		}
	}
	desired, err := fleet.GetDesired(ctx, "lamp-17")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", desired.JSON) // {"brightness":80}
}

// A watch sends the current keys, and then every change until you leave the loop.
func ExampleClient_Watch() {
	ctx := context.Background()
	client, err := holdfast.Connect(holdfast.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	for changes, err := range client.Watch(ctx, "device/17/") {
		if err != nil {
			log.Fatal(err)
		}
		for _, event := range changes.Events {
			fmt.Printf("%v %s %s\n", event.Kind, event.Key, event.Value)
		}
		if changes.CaughtUp {
			break // The snapshot is complete. Stay in the loop to receive later changes.
		}
	}
}

// Claim a device and count the claim in one atomic step. The namespace keeps each device's keys in one shard:
//
//	holdfast namespace create claims --unit 2 --noevict
func ExampleClient_Txn() {
	client, err := holdfast.Connect(holdfast.Config{Namespace: "claims"})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	result, err := client.Txn(context.Background(), holdfast.Txn{
		If: []holdfast.Compare{holdfast.Exists("device/17/owner", false)},
		Then: []holdfast.Op{
			holdfast.OpPut("device/17/owner", []byte("anna")),
			holdfast.OpIncrement("device/17/claims", 1),
		},
		Else: []holdfast.Op{holdfast.OpGet("device/17/owner")},
	})
	if err != nil {
		log.Fatal(err)
	}
	if result.Succeeded {
		fmt.Println("claimed")
	} else {
		fmt.Printf("already owned by %s\n", result.Results[0].Value)
	}
}

// Load a missing row once for all instances of a service, and invalidate it after a change.
func ExampleCache() {
	ctx := context.Background()
	client, err := holdfast.Connect(holdfast.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	type User struct{ Name string }
	table := map[string]User{"17": {Name: "Ada"}} // stands in for a database

	users, err := holdfast.NewCache[User](client, holdfast.CacheConfig{Prefix: "user/", TTL: 5 * time.Minute})
	if err != nil {
		log.Fatal(err)
	}
	user, err := users.GetOrLoad(ctx, "17", func(context.Context) (User, error) {
		if row, ok := table["17"]; ok {
			return row, nil
		}
		return User{}, holdfast.ErrNotFound
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(user.Name) // Ada

	// Commit first, and then invalidate. The client keeps retrying an invalidation that is pending.
	table["17"] = User{Name: "Grace"}
	if err := users.Invalidate(ctx, "17"); err != nil && !errors.Is(err, holdfast.ErrInvalidationPending) {
		log.Fatal(err)
	}
}

// Repeated Bounded reads come from the client's memory whenever it can prove that the value is fresh enough.
func ExampleNearCache() {
	ctx := context.Background()
	client, err := holdfast.Connect(holdfast.Config{NearCache: &holdfast.NearCache{Prefixes: []string{"flag/"}}})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	_, err = client.Put(ctx, "flag/dark-mode", []byte("on"))
	if err != nil {
		log.Fatal(err)
	}
	for range 3 {
		item, err := client.Get(ctx, "flag/dark-mode", holdfast.Bounded(time.Second))
		if err != nil {
			log.Fatal(err)
		}
		if item != nil {
			fmt.Printf("%s\n", item.Value) // on
		}
	}
}
