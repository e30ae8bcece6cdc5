package main

// Devices: a fleet that returns, and connections that stay idle.

import (
	"flag"
	"fmt"
	"math/rand"
	"os"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

var (
	devicesFile = flag.String("devices", "", "file with a line for each device: NAME POINT PATCH")
	window      = flag.Int("window", 1<<20, "devices that call at a time")
	limit       = flag.Float64("limit", 600, "seconds after which a return is reported unfinished")
	jitter      = flag.Float64("jitter", 0, "each device first waits for up to this many seconds")
)

// ownConnection has small buffers, because there are thousands.
func ownConnection(address string, secured grpc.DialOption) *grpc.ClientConn {
	return dial(address, secured, grpc.WithReadBufferSize(4096), grpc.WithWriteBufferSize(4096))
}

// idle opens -conns connections to the first endpoint. Each makes one call and stays open.
func idle() {
	secured := security()
	forEach(*conns, func(int) call {
		return func(int) error {
			_, err := invoke(ownConnection(addresses()[0], secured), "/grpc.health.v1.Health/Check", []byte{})
			return err
		}
	})
	waitForStart()
}

// fleet is the state of a return. Its samples are the times at which the syncs succeeded.
type fleet struct {
	began  time.Time
	room   chan bool
	left   sync.WaitGroup
	lock   sync.Mutex
	counts map[string]int

	connect func(failed *grpc.ClientConn) *grpc.ClientConn
	outcome
}

// returning lets each device sync once, at any node. With -conns 0, each first opens a connection of its own.
func returning() {
	text, err := os.ReadFile(*devicesFile)
	check("reading the devices", err)
	rows, secured, nodes := pool(), security(), addresses()
	connect := func(failed *grpc.ClientConn) *grpc.ClientConn {
		node := rand.Intn(len(nodes))
		if len(rows) == 0 {
			if failed != nil {
				failed.Close()
			}
			return ownConnection(nodes[node], secured)
		}
		return rows[rand.Intn(len(rows))][node]
	}
	waitForStart()
	f := &fleet{began: time.Now(), room: make(chan bool, *window), counts: map[string]int{}, connect: connect}
	reported := part(4, []byte(fmt.Sprintf(`{"boots":%d}`, f.began.UnixMilli()%9973))) // new in each run
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	devices := len(lines)
	for _, line := range lines {
		words := strings.SplitN(line, " ", 3)
		request := join(part(1, []byte("fleet")), part(2, []byte(words[0])), part(3, []byte(words[1])), reported)
		f.room <- true
		f.left.Add(1)
		time.AfterFunc(duration(*jitter*rand.Float64()), func() { f.sync(connect(nil), request, words[2], time.Second) })
	}
	done := make(chan bool)
	go func() { f.left.Wait(); close(done) }()
	select {
	case <-done:
	case <-time.After(duration(*limit)):
	}
	f.lock.Lock() // for good: the devices that are left stop here
	f.counts["not synced"] = devices - len(f.took)
	report([]outcome{f.outcome}, f.began, f.counts)
}

// sync makes one attempt, and retries as docs/guide/small-devices.md says.
func (f *fleet) sync(conn *grpc.ClientConn, request []byte, patch string, pause time.Duration) {
	var trailer metadata.MD
	answer, err := invoke(conn, "/holdfast.v1.Devices/Sync", request, grpc.Trailer(&trailer))
	f.lock.Lock()
	defer f.lock.Unlock()
	if told := trailer.Get("holdfast-retry-after-ms"); len(told) > 0 {
		f.counts["told when to return"]++
		wait, _ := time.ParseDuration(told[0] + "ms")
		time.AfterFunc(wait, func() { f.sync(conn, request, patch, pause) })
		return
	}
	if err != nil {
		f.fail(err)
		f.counts["failed: "+status.Code(err).String()]++
		time.AfterFunc(time.Duration(rand.Int63n(int64(2*pause))), func() { f.sync(f.connect(conn), request, patch, 2*pause) })
		return
	}
	if isFull := field(answer, 3) != nil; isFull || string(field(answer, 1)) != patch {
		f.fail(fmt.Errorf("wrong answer: %.200q", answer))
		f.counts["wrong"]++
	}
	f.counts["request bytes"] += len(request)
	f.counts["response bytes"] += len(answer)
	f.took = append(f.took, time.Since(f.began).Seconds())
	<-f.room
	f.left.Done()
}
