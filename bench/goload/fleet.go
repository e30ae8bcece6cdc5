package main

// Devices: a fleet that returns, and connections that stay idle.

import (
	"context"
	"flag"
	"fmt"
	"math/rand"
	"os"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	pb "holdfast.invalid/holdfast/holdfastv1"
)

var (
	conns       = flag.Int("conns", 1, "fleet: shared connections to each endpoint; idle: connections")
	devicesFile = flag.String("devices", "", "file with a line for each device: NAME POINT PATCH")
	window      = flag.Int("window", 1<<20, "devices that call at a time")
	limit       = flag.Float64("limit", 600, "seconds after which a return is reported unfinished")
	jitter      = flag.Float64("jitter", 0, "each device first waits for up to this many seconds")
)

// ownConnection has small buffers, because there are thousands.
func ownConnection(address string, secured grpc.DialOption) *grpc.ClientConn {
	return dial(address, secured, grpc.WithReadBufferSize(4096), grpc.WithWriteBufferSize(4096))
}

// connected waits until a connection is ready, so that no measured call pays for the handshake.
func connected(conn *grpc.ClientConn) *grpc.ClientConn {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	conn.Connect()
	for state := conn.GetState(); state != connectivity.Ready; state = conn.GetState() {
		if !conn.WaitForStateChange(ctx, state) {
			check("connecting to "+conn.Target(), ctx.Err())
		}
	}
	return conn
}

// pool opens -conns rows. Each has one connection to each endpoint.
func pool() [][]*grpc.ClientConn {
	rows, secured := make([][]*grpc.ClientConn, *conns), security()
	for row := range rows {
		for _, address := range addresses() {
			rows[row] = append(rows[row], connected(dial(address, secured)))
		}
	}
	return rows
}

// idle opens -conns connections to the first endpoint. Each makes one call and stays open.
func idle() {
	secured := security()
	forEach(*conns, func(ctx context.Context, _ int) error {
		conn := ownConnection(addresses()[0], secured)
		_, err := health.NewHealthClient(conn).Check(ctx, &health.HealthCheckRequest{})
		return err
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
	reported := fmt.Sprintf(`{"boots":%d}`, f.began.UnixMilli()%9973) // new in each run
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	devices := len(lines)
	for _, line := range lines {
		words := strings.SplitN(line, " ", 3)
		request := &pb.DevicesSyncRequest{Namespace: "fleet", Device: words[0], Since: words[1], Reported: reported}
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
	report(f.outcome, f.began, f.counts)
}

// sync makes one attempt, and retries as docs/guide/firmware.md says.
func (f *fleet) sync(conn *grpc.ClientConn, request *pb.DevicesSyncRequest, patch string, pause time.Duration) {
	var trailer metadata.MD
	ctx, cancel := withDeadline()
	defer cancel()
	answer, err := pb.NewDevicesClient(conn).Sync(ctx, request, grpc.Trailer(&trailer))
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
	if answer.Full || answer.Patch != patch {
		f.fail(fmt.Errorf("wrong answer: %.200q", answer.String()))
		f.counts["wrong"]++
	}
	f.counts["request bytes"] += proto.Size(request)
	f.counts["response bytes"] += proto.Size(answer)
	f.took = append(f.took, time.Since(f.began).Seconds())
	<-f.room
	f.left.Done()
}
