// Each device on stdin (NAME POINT PATCH) syncs once, at any node, and retries as docs/guide/small-devices.md says.
// In Go, because in Python the devices would take as much CPU as the nodes.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand"
	"os"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "fleet/holdfast/v1"
)

func main() {
	window := flag.Int("window", 1<<20, "devices that call at a time")
	jitter := flag.Duration("jitter", 1, "each waits for up to so long at first")
	connections := flag.Int("connections", 300, "shared by the devices")
	flag.Parse()
	var clients []pb.DevicesClient
	for endpoints := strings.Split(flag.Arg(0), ","); len(clients) < *connections; {
		conn, err := grpc.Dial(endpoints[len(clients)%len(endpoints)], grpc.WithInsecure(), grpc.WithBlock())
		if err != nil {
			log.Fatal(err)
		}
		clients = append(clients, pb.NewDevicesClient(conn))
	}
	var lock sync.Mutex
	var all sync.WaitGroup
	var ends []float64
	counts, room, began := map[string]int{}, make(chan bool, *window), time.Now()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words, client := strings.SplitN(lines.Text(), " ", 3), clients[rand.Intn(len(clients))]
		request := &pb.DevicesSyncRequest{
			Namespace: "fleet", Device: words[0], Since: words[1], Reported: fmt.Sprintf(`{"boots":%d}`, began.Unix()%1e4),
		}
		pause := time.Second
		var attempt func()
		attempt = func() {
			var trailer metadata.MD
			ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
			response, err := client.Sync(ctx, request, grpc.Trailer(&trailer))
			cancel()
			lock.Lock()
			defer lock.Unlock()
			if told := trailer.Get("holdfast-retry-after-ms"); len(told) > 0 {
				counts["told when to return"]++
				wait, _ := time.ParseDuration(told[0] + "ms")
				time.AfterFunc(wait, attempt)
			} else if err != nil {
				counts["failed: "+status.Code(err).String()]++
				pause *= 2
				time.AfterFunc(time.Duration(rand.Int63n(int64(pause))), attempt)
			} else {
				if response.Patch != words[2] || response.Full {
					counts["wrong"]++
				}
				counts["request bytes"] += proto.Size(request)
				counts["response bytes"] += proto.Size(response)
				ends = append(ends, time.Since(began).Seconds())
				<-room
				all.Done()
			}
		}
		room <- true
		all.Add(1)
		time.AfterFunc(time.Duration(rand.Int63n(int64(*jitter))), attempt)
	}
	all.Wait()
	json.NewEncoder(os.Stdout).Encode(map[string]interface{}{"counts": counts, "ends": ends})
}
