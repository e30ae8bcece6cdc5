// Prints the keys with a prefix and every change. Usage: watch HOST:PORT,... PREFIX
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
	log.Fatal(client.Watch(ctx, "default", os.Args[2], func(response *pb.WatchPrefixResponse) {
		if response.StartOver {
			fmt.Println("start over")
		}
		for _, event := range response.Events {
			fmt.Println(event.Kind, string(event.Key), string(event.Value))
		}
	}))
}
