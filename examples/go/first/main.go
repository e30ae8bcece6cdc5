// Every kind of call. Usage: first HOST:PORT,HOST:PORT,...
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"fleet/holdfast"
	pb "fleet/holdfast/v1"
)

func main() {
	ctx := context.Background()
	client, err := holdfast.Connect(ctx, strings.Split(os.Args[1], ",")...)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	mode := holdfast.Key("device/17/mode")

	put, err := client.Put(ctx, &pb.PutRequest{Key: mode, Put: &pb.Put{Value: []byte("eco"), TtlMs: 3_600_000}})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("put")

	for _, read := range []struct {
		name  string
		get   *pb.Get
		token *pb.Token
	}{
		{"linearizable", nil, nil}, // sees every acknowledged write
		{"session", &pb.Get{Level: pb.Level_LEVEL_SESSION}, put.Header.Token},                         // sees at least that put
		{"bounded", &pb.Get{Level: pb.Level_LEVEL_BOUNDED, BoundMs: 2000, OrLinearizable: true}, nil}, // at most 2 s old
		{"any", &pb.Get{Level: pb.Level_LEVEL_ANY}, nil},                                              // what the node has
	} {
		got, err := client.Get(ctx, &pb.GetRequest{Key: mode, Get: read.get, Token: read.token})
		if err != nil {
			log.Fatal(err)
		}
		if got.Found {
			fmt.Println(read.name, string(got.Item.Value))
		} else {
			fmt.Println(read.name, "no such key")
		}
	}

	puts, err := client.PutMany(ctx, &pb.PutManyRequest{Rows: []*pb.PutRow{
		{Name: &pb.PutRow_KeyText{KeyText: "device/18/mode"}, Put: &pb.Put{Value: []byte("on")}},
		{Name: &pb.PutRow_KeyText{KeyText: "device/19/mode"}, Put: &pb.Put{Value: []byte("off")}},
	}})
	if err != nil {
		log.Fatal(err)
	}
	gets, err := client.GetMany(ctx, &pb.GetManyRequest{KeysText: []string{"device/18/mode", "device/19/mode"}})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("many", string(gets.Results[1].Value), "failed", puts.Failed+gets.Failed) // each row can fail alone

	txn, err := client.Txn(ctx, &pb.TxnRequest{Txn: &pb.Txn{
		Compares: []*pb.Compare{{Key: []byte("device/17/mode"), Test: &pb.Compare_Exists{Exists: true}}},
		Then: []*pb.TxnOperation{
			{Key: []byte("device/17/mode"), Kind: &pb.TxnOperation_Put{Put: &pb.Put{Value: []byte("max")}}},
			{Key: []byte("device/17/changes"), Kind: &pb.TxnOperation_Increment{Increment: &pb.Increment{By: 1}}},
		},
	}})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("txn", txn.Result.Succeeded, txn.Result.Results[1].Number > 0)

	_, err = client.CompareAndSet(ctx, &pb.CompareAndSetRequest{
		Key: mode, CompareAndSet: &pb.CompareAndSet{Revision: 1, Value: []byte("off")}})
	if why := holdfast.Why(err); why != nil {
		fmt.Println("refused", why.Reason, why.Outcome)
	}
}
