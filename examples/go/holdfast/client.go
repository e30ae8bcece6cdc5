// Package holdfast is a small client for Holdfast. Copy it into your module, beside the stubs in holdfast/v1:
//
//	protoc -Iproto --go_out=. --go-grpc_out=. holdfast/v1/types.proto holdfast/v1/cache.proto
package holdfast

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"

	pb "fleet/holdfast/v1"
)

// Calls go to all nodes in turn and are repeated, which is safe for writes with a request id.
// Before grpc-go 1.40, repeats also need the environment variable GRPC_GO_RETRY=on.
const config = `{
	"loadBalancingConfig": [{"round_robin": {}}],
	"methodConfig": [{
		"name": [{"service": "holdfast.v1.Cache"}],
		"timeout": "10s",
		"retryPolicy": {"maxAttempts": 5, "initialBackoff": "0.1s", "maxBackoff": "1s", "backoffMultiplier": 2,
			"retryableStatusCodes": ["UNAVAILABLE", "ABORTED", "UNKNOWN"]}}]}`

const (
	repeatsFor = time.Minute            // a write takes effect within this time or never
	pause      = 200 * time.Millisecond // before a watch is started again
)

// Client has the calls of holdfast.v1.Cache, and Watch.
type Client struct {
	pb.CacheClient
	conn     *grpc.ClientConn
	session  []byte
	sequence uint64
	clock    time.Duration // the cluster's time less ours
}

// Credentials is TLS with the files that HOLDFAST_TLS_CA, _CERT and _KEY name. Plaintext if none is set.
func Credentials() (grpc.DialOption, error) {
	ca, cert, key := os.Getenv("HOLDFAST_TLS_CA"), os.Getenv("HOLDFAST_TLS_CERT"), os.Getenv("HOLDFAST_TLS_KEY")
	if ca+cert+key == "" {
		return grpc.WithInsecure(), nil // deprecated, but as good as insecure.NewCredentials() and in every 1.x
	}
	settings := &tls.Config{}
	if ca != "" {
		roots, err := os.ReadFile(ca)
		if err != nil {
			return nil, err
		}
		settings.RootCAs = x509.NewCertPool()
		if !settings.RootCAs.AppendCertsFromPEM(roots) {
			return nil, fmt.Errorf("%s has no certificate in PEM", ca)
		}
	}
	if cert+key != "" {
		pair, err := tls.LoadX509KeyPair(cert, key)
		if err != nil {
			return nil, fmt.Errorf("HOLDFAST_TLS_CERT and HOLDFAST_TLS_KEY: %w", err)
		}
		settings.Certificates = []tls.Certificate{pair}
	}
	return grpc.WithTransportCredentials(credentials.NewTLS(settings)), nil
}

// Connect takes HOST:PORT of all nodes.
func Connect(ctx context.Context, endpoints ...string) (*Client, error) {
	security, err := Credentials()
	if err != nil {
		return nil, err
	}
	nodes := manual.NewBuilderWithScheme("holdfast")
	state := resolver.State{}
	for _, endpoint := range endpoints {
		endpoint = strings.TrimSpace(endpoint)
		state.Addresses = append(state.Addresses, resolver.Address{Addr: endpoint, ServerName: endpoint})
	}
	nodes.InitialState(state)
	conn, err := grpc.Dial("holdfast:///nodes", grpc.WithResolvers(nodes), grpc.WithDefaultServiceConfig(config),
		security,
		// A node that hangs closes no connection.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: time.Second}))
	if err != nil {
		return nil, err
	}
	client := &Client{CacheClient: pb.NewCacheClient(conn), conn: conn, session: make([]byte, 16)}
	if _, err := rand.Read(client.session); err != nil {
		return nil, err
	}
	got, err := client.Get(ctx, &pb.GetRequest{Key: Key("any key, to learn the time")})
	if err != nil {
		conn.Close()
		return nil, err
	}
	client.clock = time.Until(time.UnixMilli(int64(got.Header.StampMs)))
	return client, nil
}

// Close ends all calls. End watches by their context first.
func (c *Client) Close() error { return c.conn.Close() }

// Key names a key of the namespace "default".
func Key(name string) *pb.Key { return &pb.Key{Name: &pb.Key_KeyText{KeyText: name}} }

// Once returns an id for one write. With it the write takes effect once, however often it is sent.
func (c *Client) Once() *pb.RequestId {
	return &pb.RequestId{
		Session:    c.session,
		Sequence:   atomic.AddUint64(&c.sequence, 1),
		NotAfterMs: uint64(time.Now().Add(c.clock + repeatsFor).UnixMilli()),
	}
}

// Why returns the reason, outcome and message of a failed call. Nil: the connection failed.
func Why(err error) *pb.Error {
	for _, detail := range status.Convert(err).Details() {
		if why, ok := detail.(*pb.Error); ok {
			return why
		}
	}
	return nil
}

// Handler receives what a watch reports, one call at a time.
type Handler struct {
	// Event: a key that exists (KIND_SNAPSHOT), then each change once.
	Event func(*pb.Event)
	// Restart: all keys follow again; forget those you have. Called at the start, and after a long interruption.
	Restart func()
}

var errRestart = errors.New("changes were missed")

// Watch reports all keys with a prefix and then every change. It continues when nodes fail and shards split, and
// returns when ctx ends or the request is refused.
func (c *Client) Watch(ctx context.Context, namespace, prefix string, handler Handler) error {
	var one sync.Mutex
	report := func(event *pb.Event) {
		one.Lock()
		defer one.Unlock()
		handler.Event(event)
	}
	for {
		handler.Restart()
		all := &pb.KeyRange{Start: []byte(prefix), End: after([]byte(prefix))}
		if err := c.follow(ctx, namespace, all, nil, report); err != errRestart {
			return err
		}
		time.Sleep(pause)
	}
}

// follow watches keys of one shard from a point, or with a snapshot first. If they are in several shards, it
// watches each part.
func (c *Client) follow(
	ctx context.Context, namespace string, keys *pb.KeyRange, from *pb.WatchPoint, report func(*pb.Event),
) error {
	for {
		start := &pb.WatchStart{Namespace: namespace, Range: keys, From: from, OrSnapshot: from == nil}
		reported := false
		last := c.receive(ctx, start, func(event *pb.Event) { reported = true; report(event) })
		from = start.From
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case last.GetReason() == pb.Reason_REASON_INVALID, last.GetReason() == pb.Reason_REASON_UNKNOWN_NAMESPACE:
			return fmt.Errorf("watch: %s", last.Message)
		case last.GetReason() == pb.Reason_REASON_COMPACTED, reported && from == nil: // half a snapshot
			return errRestart
		case len(last.GetShards()) > 0:
			time.Sleep(pause)
			return c.followParts(ctx, namespace, parts(keys, last.Shards), from, report)
		}
		time.Sleep(pause)
	}
}

func (c *Client) followParts(
	ctx context.Context, namespace string, parts []*pb.KeyRange, from *pb.WatchPoint, report func(*pb.Event),
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ended := make(chan error)
	for _, part := range parts {
		go func(part *pb.KeyRange) { ended <- c.follow(ctx, namespace, part, from, report) }(part)
	}
	err := <-ended
	cancel()
	for range parts[1:] {
		<-ended
	}
	return err
}

// receive runs one watch to its end and moves start.From to the point reached. Returns why the node ended it. Nil:
// the connection failed.
func (c *Client) receive(ctx context.Context, start *pb.WatchStart, report func(*pb.Event)) *pb.Error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := pb.NewWatchClient(c.conn).Watch(ctx)
	if err != nil {
		return nil
	}
	if err := stream.Send(&pb.WatchRequest{Watch: 1, Act: &pb.WatchRequest_Start{Start: start}}); err != nil {
		return nil
	}
	for {
		response, err := stream.Recv()
		if err != nil {
			return nil
		}
		for _, event := range response.Events {
			report(event)
		}
		if response.Point != nil {
			start.From = response.Point
		}
		if response.Cancelled != nil {
			return response.Cancelled
		}
	}
}

// parts cuts keys into those of each shard. Hashed namespaces are divided by places instead of keys.
func parts(keys *pb.KeyRange, shards []*pb.Shard) []*pb.KeyRange {
	var found []*pb.KeyRange
	for _, shard := range shards {
		if shard.Units == nil {
			if start, end, ok := shared(keys.Start, keys.End, shard); ok {
				found = append(found, &pb.KeyRange{Start: start, End: end})
			}
		} else if start, end, ok := shared(keys.Places.GetStart(), keys.Places.GetEnd(), shard); ok {
			places := &pb.Places{Start: start, End: end}
			found = append(found, &pb.KeyRange{Start: keys.Start, End: keys.End, Places: places})
		}
	}
	return found
}

// shared is what a range has in common with a shard. An empty end is the end of all keys.
func shared(start, end []byte, shard *pb.Shard) ([]byte, []byte, bool) {
	if bytes.Compare(start, shard.Start) < 0 {
		start = shard.Start
	}
	if len(end) == 0 || len(shard.End) > 0 && bytes.Compare(shard.End, end) < 0 {
		end = shard.End
	}
	return start, end, len(end) == 0 || bytes.Compare(start, end) < 0
}

// after returns the first key after all those with a prefix. Empty: there is none.
func after(prefix []byte) []byte {
	end := bytes.TrimRight(prefix, "\xff")
	if len(end) > 0 {
		end = append([]byte(nil), end...)
		end[len(end)-1]++
	}
	return end
}
