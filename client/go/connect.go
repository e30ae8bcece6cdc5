// Package holdfast is the client of a Holdfast cluster. It repeats calls at other nodes, and each write takes effect once.
package holdfast

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"maps"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/base"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"
)

// Config says how to reach a cluster. Every field is optional.
type Config struct {
	Endpoints string        // HOST:PORT, with commas. Default: HOLDFAST_ENDPOINTS, or 127.0.0.1:7400.
	Namespace string        // Default: "default".
	Timeout   time.Duration // For a call or page whose context has no deadline, and for the start of a watch. Default: 5 s.
	TLS       *tls.Config   // Default: HOLDFAST_TLS_CA, _CERT, _KEY, _SERVER_NAME; without them, TLS only for https://.
	Token     string        // The API token; only sent over TLS. Default: HOLDFAST_TOKEN or HOLDFAST_TOKEN_FILE.
}

// Client is one session with a cluster. It is safe for concurrent use.
type Client struct {
	conn      *grpc.ClientConn
	config    Config
	open      context.Context
	stop      context.CancelFunc
	session   [16]byte
	startedMs atomic.Int64 // the cluster's time at `started`; 0: not known
	seen      token
	lock      sync.Mutex
	sequence  uint64   // the last one used
	waiting   []uint64 // sequences without an outcome, ascending
}

var (
	started      = time.Now() // only its monotonic reading is used
	endpointForm = regexp.MustCompile(`^(?i:(?:http|grpc)(s?)://|dns:/*)?((?:[\w.-]+|\[[\w:.%-]+\]):\d{1,5})/?$`)
	tokenForm    = regexp.MustCompile(`^\x{feff}?\s*(?:Bearer )?(holdfast_\w+)\s*$`)
)

// Connect checks the configuration, and connects in the background. The options are for interceptors and the like.
func Connect(config Config, options ...grpc.DialOption) (*Client, error) {
	if config.Timeout = cmp.Or(config.Timeout, 5*time.Second); config.Timeout < time.Millisecond {
		return nil, invalid("Timeout is %v, but must be at least 1ms", config.Timeout)
	}
	serverName := os.Getenv("HOLDFAST_TLS_SERVER_NAME")
	ca, cert, key := os.Getenv("HOLDFAST_TLS_CA"), os.Getenv("HOLDFAST_TLS_CERT"), os.Getenv("HOLDFAST_TLS_KEY")
	secure, load := ca+cert+key+serverName != "", func() (*tls.Config, error) { return loadTLS(ca, cert, key) }
	if config.TLS != nil {
		secure, serverName, load = true, config.TLS.ServerName, func() (*tls.Config, error) { return config.TLS, nil }
	}
	var nodes []resolver.Address
	config.Endpoints = cmp.Or(config.Endpoints, os.Getenv("HOLDFAST_ENDPOINTS"), "127.0.0.1:7400")
	for i, endpoint := range strings.Split(strings.Trim(config.Endpoints, ", "), ",") {
		parts := endpointForm.FindStringSubmatch(strings.TrimSpace(endpoint))
		if parts == nil { // not quoted: it may hold a password
			return nil, invalid("endpoint %d is not HOST:PORT, such as cache-1:7400 or [::1]:7400", i+1)
		}
		secure = secure || parts[1] != ""
		nodes = append(nodes, resolver.Address{Addr: parts[2], ServerName: cmp.Or(serverName, parts[2])})
	}
	transport := insecure.NewCredentials()
	if secure {
		settings, tlsErr := reloading(load)
		header, tokenErr := reloading(func() (map[string]string, error) { return loadToken(config.Token) })
		if err := cmp.Or(tlsErr, tokenErr); err != nil {
			return nil, err
		}
		both := security{credentials.NewTLS(nil), settings, header}
		transport, options = both, append(slices.Clip(options), grpc.WithPerRPCCredentials(both))
	} else if config.Token != "" {
		return nil, invalid("Token is only sent over TLS: set Config.TLS or HOLDFAST_TLS_CA too")
	}
	names := manual.NewBuilderWithScheme("holdfast")
	names.InitialState(resolver.State{Addresses: nodes})
	pauses := backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 2, Jitter: 0.2, MaxDelay: time.Second / 2}
	conn, err := grpc.NewClient("holdfast:///nodes", append([]grpc.DialOption{
		grpc.WithResolvers(names), grpc.WithTransportCredentials(transport), grpc.WithNoProxy(),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"holdfast": {}}]}`),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(16 << 20)), // the largest answer to a transaction
		// With windows that adapt, gRPC pings after nearly every response, which doubles the node's reads.
		grpc.WithStaticStreamWindowSize(1 << 20), grpc.WithStaticConnWindowSize(16 << 20),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: pauses, MinConnectTimeout: 10 * time.Second}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
	}, options...)...)
	if err != nil {
		return nil, invalid("%v", err)
	}
	c := &Client{conn: conn, config: config}
	c.open, c.stop = context.WithCancel(context.Background())
	rand.Read(c.session[:])
	conn.Connect()
	go expand(c.open, nodes, names)
	return c, nil
}

// Conn is the connection to all nodes, with credentials, for the stubs in holdfastv1. Their calls are not repeated.
func (c *Client) Conn() grpc.ClientConnInterface { return c.conn }

// Close ends all calls and watches.
func (c *Client) Close() {
	c.stop()
	c.conn.Close()
}

// expand replaces each name that has several addresses by these. Other names are looked up for each connection.
func expand(ctx context.Context, endpoints []resolver.Address, names *manual.Resolver) {
	for known, found := endpoints, map[string][]string{}; ctx.Err() == nil; sleep(ctx, 5*time.Second) {
		var nodes []resolver.Address
		for _, endpoint := range endpoints {
			host, port, _ := net.SplitHostPort(endpoint.Addr)
			if ips, err := net.DefaultResolver.LookupHost(ctx, host); len(ips) > 1 {
				found[host] = slices.Sorted(slices.Values(ips))
			} else if err == nil || found[host] == nil { // what is known stays while DNS is down
				found[host] = []string{host}
			}
			for _, ip := range found[host] {
				nodes = append(nodes, resolver.Address{Addr: net.JoinHostPort(ip, port), ServerName: endpoint.ServerName})
			}
		}
		if !slices.Equal(nodes, known) {
			known = nodes
			names.UpdateState(resolver.State{Addresses: nodes})
		}
	}
}

// picker takes the connected nodes in turn. For 5 s it avoids one that was silent or could not serve.
type picker struct {
	nodes        []balancer.SubConn
	avoidedUntil []atomic.Int64
	turn         atomic.Uint32
}

func init() { balancer.Register(base.NewBalancerBuilder("holdfast", &picker{}, base.Config{})) }

func (*picker) Build(info base.PickerBuildInfo) balancer.Picker {
	if len(info.ReadySCs) == 0 {
		return base.NewErrPicker(balancer.ErrNoSubConnAvailable)
	}
	return &picker{nodes: slices.Collect(maps.Keys(info.ReadySCs)), avoidedUntil: make([]atomic.Int64, len(info.ReadySCs))}
}

func (p *picker) Pick(balancer.PickInfo) (balancer.PickResult, error) {
	count := uint32(len(p.nodes))
	first, now := p.turn.Add(1)%count, elapsedMs()
	best := first
	for i := range count {
		if other := (first + i) % count; max(now, p.avoidedUntil[other].Load()) < p.avoidedUntil[best].Load() {
			best = other
		}
	}
	return balancer.PickResult{SubConn: p.nodes[best], Done: func(done balancer.DoneInfo) {
		if code := status.Code(done.Err); code == codes.Unavailable || code == codes.DeadlineExceeded && !done.BytesReceived {
			p.avoidedUntil[best].Store(elapsedMs() + 5000)
		}
	}}, nil
}

// security supplies the present certificates to each connection, and the present token to each call.
type security struct {
	credentials.TransportCredentials
	settings func() *tls.Config
	header   func() map[string]string
}

func (s security) ClientHandshake(ctx context.Context, name string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return credentials.NewTLS(s.settings()).ClientHandshake(ctx, name, conn)
}
func (s security) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return s.header(), nil
}
func (s security) RequireTransportSecurity() bool { return true }

// reloading calls load again at most once a second. While that fails, the last value stays.
func reloading[T any](load func() (T, error)) (func() T, error) {
	var lock sync.Mutex
	value, err := load()
	loaded := time.Now()
	return func() T {
		lock.Lock()
		defer lock.Unlock()
		if time.Since(loaded) > time.Second {
			if fresh, err := load(); err == nil {
				value, loaded = fresh, time.Now()
			}
		}
		return value
	}, err
}

func loadTLS(ca, cert, key string) (*tls.Config, error) {
	settings := &tls.Config{}
	if strings.Contains(ca+cert+key, "-----BEGIN") {
		return nil, invalid("HOLDFAST_TLS_CA, _CERT and _KEY take the name of a file, not its content")
	}
	if ca != "" {
		settings.RootCAs = x509.NewCertPool()
		if pem, err := os.ReadFile(ca); !settings.RootCAs.AppendCertsFromPEM(pem) {
			return nil, invalid("HOLDFAST_TLS_CA: %v", cmp.Or[any](err, ca+" has no certificate in PEM form"))
		}
	}
	if cert+key != "" {
		pair, err := tls.LoadX509KeyPair(cert, cmp.Or(key, cert))
		if err != nil {
			return nil, invalid("HOLDFAST_TLS_CERT %q and HOLDFAST_TLS_KEY %q: %v", cert, key, err)
		}
		settings.Certificates = []tls.Certificate{pair}
	}
	return settings, nil
}

func loadToken(given string) (map[string]string, error) {
	text, file := cmp.Or(given, os.Getenv("HOLDFAST_TOKEN")), os.Getenv("HOLDFAST_TOKEN_FILE")
	if text+file == "" {
		return nil, nil
	} else if text == "" {
		content, err := os.ReadFile(file)
		if text = string(content); err != nil { // without the name, which may be the token
			return nil, invalid("cannot read HOLDFAST_TOKEN_FILE: %v", errors.Unwrap(err))
		}
	}
	if parts := tokenForm.FindStringSubmatch(text); parts != nil {
		return map[string]string{"authorization": "Bearer " + parts[1]}, nil
	}
	return nil, invalid("the token is not one word holdfast_..., as `holdfast token create` prints it")
}
