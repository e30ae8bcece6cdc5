// Package holdfast is a small client for Holdfast. Copy it into your module, beside the stubs in holdfast/v1:
//
//	protoc -Iproto --go_out=. --go-grpc_out=. holdfast/v1/types.proto holdfast/v1/cache.proto
package holdfast

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "fleet/holdfast/v1"
)

// Calls go to all nodes in turn and are repeated, which is safe because every write has a request id.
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
	conn    *grpc.ClientConn
	session []byte
	clock   time.Duration // the cluster's time less ours

	lock         sync.Mutex
	next, oldest uint64          // sequences: of the next write, and of the first that may be waiting
	waiting      map[uint64]bool // writes without an answer
}

// Credentials is TLS with the files that HOLDFAST_TLS_CA, _CERT and _KEY name. Plaintext if none is set.
func Credentials() (grpc.DialOption, error) {
	ca, cert, key := os.Getenv("HOLDFAST_TLS_CA"), os.Getenv("HOLDFAST_TLS_CERT"), os.Getenv("HOLDFAST_TLS_KEY")
	if ca+cert+key == "" {
		return grpc.WithTransportCredentials(insecure.NewCredentials()), nil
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
	client := &Client{session: make([]byte, 16), next: 1, waiting: map[uint64]bool{}}
	if _, err := rand.Read(client.session); err != nil {
		return nil, err
	}
	conn, err := grpc.NewClient("holdfast:///nodes", grpc.WithResolvers(nodes), grpc.WithDefaultServiceConfig(config),
		security, grpc.WithUnaryInterceptor(client.once),
		// A node that hangs closes no connection.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: time.Second}))
	if err != nil {
		return nil, err
	}
	client.CacheClient, client.conn = pb.NewCacheClient(conn), conn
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

// once gives every write a request id. With it the write takes effect once, however often gRPC sends it.
func (c *Client) once(ctx context.Context, method string, request, response any, conn *grpc.ClientConn,
	invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	message := request.(proto.Message).ProtoReflect()
	if field := message.Descriptor().Fields().ByName("request_id"); field != nil && !message.Has(field) {
		many, _ := request.(*pb.PutManyRequest)
		id := c.begin(len(many.GetRows()))
		defer c.end(id)
		named := proto.Clone(message.Interface())
		named.ProtoReflect().Set(field, protoreflect.ValueOfMessage(id.ProtoReflect()))
		request = named
	}
	return invoke(ctx, method, request, response, conn, options...)
}

func (c *Client) begin(rows int) *pb.RequestId {
	c.lock.Lock()
	defer c.lock.Unlock()
	sequence := c.next
	c.next += 1 + uint64(rows) // each row of a PutMany has its own
	c.waiting[sequence] = true
	for !c.waiting[c.oldest] {
		c.oldest++
	}
	notAfterMs := uint64(time.Now().Add(c.clock + repeatsFor).UnixMilli())
	return &pb.RequestId{Session: c.session, Sequence: sequence, NotAfterMs: notAfterMs, AnsweredBelow: c.oldest}
}

func (c *Client) end(id *pb.RequestId) {
	c.lock.Lock()
	defer c.lock.Unlock()
	delete(c.waiting, id.Sequence)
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

// Watch reports all keys with a prefix and then each change once, also when nodes fail. If a response has StartOver,
// forget the keys that you have: all follow again. Watch returns when ctx ends or the request is refused.
func (c *Client) Watch(ctx context.Context, namespace, prefix string, apply func(*pb.WatchPrefixResponse)) error {
	request := &pb.WatchPrefixRequest{Namespace: namespace, Prefix: []byte(prefix), OrSnapshot: true}
	for ; ctx.Err() == nil; time.Sleep(pause) {
		stream, err := pb.NewWatchClient(c.conn).WatchPrefix(ctx, request)
		for err == nil {
			var response *pb.WatchPrefixResponse
			if response, err = stream.Recv(); err == nil {
				apply(response)
				request.Point = response.Point
			}
		}
		switch status.Code(err) {
		case codes.InvalidArgument, codes.NotFound, codes.Unauthenticated, codes.PermissionDenied:
			return err
		}
	}
	return ctx.Err()
}
