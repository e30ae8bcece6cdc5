// Package holdfast is the client of a Holdfast cluster.
//
// Concurrent calls share one stream to each node, and go to the leader of their key. A call is retried at other nodes
// until its deadline, and each write takes effect once. Watches resume without a gap.
//
// Calls block, so a goroutine's calls take effect in its order. Calls that overlap have no order.
package holdfast

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const defaultTimeout = 5 * time.Second

// Config says how to reach a cluster. Every field is optional.
type Config struct {
	// Endpoints are HOST:PORT, separated by commas or white space. One that can be reached is enough.
	// Default: HOLDFAST_ENDPOINTS, or 127.0.0.1:7400.
	Endpoints string
	// Namespace holds the client's keys and devices. Default: "default".
	Namespace string
	// Timeout limits a call, a page or the start of a watch whose context has no deadline. Default: 5 s.
	Timeout time.Duration
	// TLS defaults to HOLDFAST_TLS_CA, _CERT, _KEY and _SERVER_NAME. Without them, only https:// uses TLS.
	TLS *tls.Config
	// Token is the API token. It is only sent over TLS. Default: HOLDFAST_TOKEN or HOLDFAST_TOKEN_FILE.
	Token string
	// NearCache answers Bounded reads from memory. Default: there is none.
	NearCache *NearCache
	// OutageTimeout is how long a shard may stay silent before a Cache bypasses it. Default: 300 ms.
	OutageTimeout time.Duration
	// Logger defaults to slog.Default().
	Logger *slog.Logger
	// TracerProvider and MeterProvider default to the global ones of OpenTelemetry.
	TracerProvider trace.TracerProvider
	MeterProvider  metric.MeterProvider
}

// String leaves out the credentials.
func (c Config) String() string {
	return fmt.Sprintf("holdfast.Config{Endpoints: %q, Namespace: %q, Timeout: %v}", c.Endpoints, c.Namespace, c.Timeout)
}

// GoString leaves out the credentials.
func (c Config) GoString() string { return c.String() }

// LogValue leaves out the credentials.
func (c Config) LogValue() slog.Value { return slog.StringValue(c.String()) }

// namespace is for routing. Requests have Namespace as it was given, so that gRPC metadata can replace an absent one.
func (c Config) namespace() string { return cmp.Or(c.Namespace, "default") }

// Client is one session with a cluster. It is safe for concurrent use, and a program usually needs only one.
type Client struct {
	config Config
	dialer *dialer

	lifetime     context.Context // ends with Close
	cancel       context.CancelFunc
	goroutines   sync.WaitGroup
	timers       sync.Pool     // for calls whose context has no deadline
	unarySlots   chan struct{} // bounds the calls that could not take a stream
	mapIsStale   chan struct{}
	backpressure backpressure
	telemetry    *telemetry

	near          *nearCache // or nil
	markers       hiddenMarkers
	outages       outages
	invalidations invalidations
	claims        claims
	stored        atomic.Pointer[pb.StoredPrefixes]

	// mu guards the fields below, and the mutable state of all peers, links, streams and queued calls.
	mu             sync.Mutex
	endpoints      []endpoint // with one entry for each address of a name
	peers          map[string]*peer
	links          []*link       // those that take new calls
	linksChanged   chan struct{} // closed and replaced when a link is added or a connection fails
	hasConnected   bool
	disconnectedAt time.Time // when the client has last lost a stream
	turn           int       // spreads the calls that any node can serve
	shards         shardMap
	session        session
	writes         writeLog
	clock          clock // of the group that answered last
}

// Connect checks the configuration, and connects in the background.
//
// The options apply to the connection to each node. Most calls travel on a stream, so unary interceptors do not see
// them.
func Connect(config Config, options ...grpc.DialOption) (*Client, error) {
	config.Timeout = cmp.Or(config.Timeout, defaultTimeout)
	config.Endpoints = cmp.Or(config.Endpoints, os.Getenv("HOLDFAST_ENDPOINTS"), "127.0.0.1:7400")
	if config.Timeout < time.Millisecond {
		return nil, invalid("Timeout is %v, but must be at least 1ms", config.Timeout)
	}
	config.OutageTimeout = cmp.Or(config.OutageTimeout, defaultOutageTimeout)
	if config.OutageTimeout < 50*time.Millisecond {
		return nil, invalid("OutageTimeout is %v, but must be at least 50ms", config.OutageTimeout)
	}
	if !utf8.ValidString(config.Namespace) {
		return nil, invalid("Namespace is %q, which is not UTF-8", config.Namespace)
	}
	endpoints, demandsTLS, err := parseEndpoints(config.Endpoints)
	if err != nil {
		return nil, err
	}
	dialer, err := newDialer(config, demandsTLS, options)
	if err != nil {
		return nil, err
	}
	config.Token = "" // so that printing the client cannot show it

	c := &Client{
		config:       config,
		dialer:       dialer,
		unarySlots:   make(chan struct{}, maxUnaryCalls),
		mapIsStale:   make(chan struct{}, 1),
		peers:        map[string]*peer{},
		linksChanged: make(chan struct{}),
		shards:       newShardMap(config.namespace()),
		session:      session{namespace: namespaceSpan(config.namespace())},
		writes:       newWriteLog(),
	}
	c.outages = outages{client: c, breakers: map[uint64]*breaker{}}
	if config.NearCache != nil {
		if c.near, err = newNearCache(c, *config.NearCache); err != nil {
			return nil, err
		}
	}
	c.telemetry = newTelemetry(c)
	c.lifetime, c.cancel = context.WithCancel(context.WithValue(context.Background(), background{}, true))
	c.claims.closing, c.claims.beginClose = context.WithCancel(c.lifetime)
	c.setEndpoints(endpoints)
	c.goroutines.Go(func() { resolveEndpoints(c.lifetime, endpoints, c.setEndpoints) })
	c.goroutines.Go(c.refreshMap)
	if c.near != nil {
		c.near.start()
	}
	return c, nil
}

// Close ends all calls and watches, and closes the connections. A write that it interrupts may be Unknown. It first
// waits up to Config.Timeout for the invalidations that the cluster has not confirmed, and lets other processes
// take over its running loads.
func (c *Client) Close() {
	draining, stopDraining := context.WithTimeout(c.lifetime, c.config.Timeout)
	defer stopDraining()
	c.invalidations.drain(draining)
	c.claims.release(draining)
	c.mu.Lock()
	c.cancel()
	c.mu.Unlock()
	c.goroutines.Wait()
	c.telemetry.close()
	if count := c.invalidations.count(); count > 0 {
		c.logger().Error("holdfast: the client has closed with pending invalidations, so old values may stay until they expire", "count", count)
	}
}

func (c *Client) isClosed() bool { return c.lifetime.Err() != nil }

// signal wakes the receiver of a channel with a buffer of one, now or when it next waits.
func signal(channel chan<- struct{}) {
	select {
	case channel <- struct{}{}:
	default:
	}
}

// sleep reports whether the whole pause has passed before the context ended.
func sleep(ctx context.Context, pause time.Duration) bool {
	timer := time.NewTimer(pause)
	defer timer.Stop()
	select {
	case <-timer.C:
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}
