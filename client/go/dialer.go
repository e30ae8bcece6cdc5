package holdfast

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	// maxResponseBytes leaves room above the largest answer to a transaction, which has 16 MiB.
	maxResponseBytes = 17 << 20
	tlsProbeTimeout  = 3 * time.Second
)

// dialer makes the gRPC connection to one address.
type dialer struct {
	options    []grpc.DialOption
	transport  credentials.TransportCredentials
	usesTLS    bool
	serverName string // replaces the host when a certificate is checked
	apiToken   *reloading[string]
}

func newDialer(config Config, demandsTLS bool, userOptions []grpc.DialOption) (*dialer, error) {
	variables := readTLSVariables()
	d := &dialer{
		usesTLS:    demandsTLS || config.TLS != nil || variables != tlsVariables{},
		serverName: variables.serverName,
		options: []grpc.DialOption{
			grpc.WithNoProxy(),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxResponseBytes)),
			// With windows that adapt, gRPC pings after nearly every response, which doubles the node's reads.
			grpc.WithStaticStreamWindowSize(1 << 20),
			grpc.WithStaticConnWindowSize(16 << 20),
		},
	}
	if err := d.addCredentials(config, variables); err != nil {
		return nil, err
	}
	d.options = append(d.options, userOptions...)

	// This checks the options. gRPC does not connect before the first call.
	conn, err := d.dial(endpoint{})
	if err != nil {
		return nil, invalid("%v", err)
	}
	conn.Close()
	return d, nil
}

func (d *dialer) addCredentials(config Config, variables tlsVariables) (err error) {
	if !d.usesTLS {
		if config.Token != "" {
			return invalid("Token is only sent over TLS: set Config.TLS or HOLDFAST_TLS_CA too")
		}
		d.transport = insecure.NewCredentials()
		d.apiToken, err = newReloading(func() (string, error) { return "", nil })
		return err
	}
	load := variables.load
	if config.TLS != nil {
		d.serverName = config.TLS.ServerName
		load = func() (*tls.Config, error) { return config.TLS, nil }
	}
	tlsConfig, err := newReloading(load)
	if err != nil {
		return err
	}
	d.apiToken, err = newReloading(func() (string, error) { return loadAPIToken(config.Token) })
	if err != nil {
		return err
	}
	d.transport = tlsCredentials{TransportCredentials: credentials.NewTLS(nil), config: tlsConfig}
	d.options = append(d.options, grpc.WithPerRPCCredentials(tokenCredentials{token: d.apiToken}))
	return nil
}

func (d *dialer) dial(to endpoint, overrides ...grpc.DialOption) (*grpc.ClientConn, error) {
	address := resolver.Address{Addr: to.address, ServerName: cmp.Or(d.serverName, to.name)}
	fixed := manual.NewBuilderWithScheme("holdfast")
	fixed.InitialState(resolver.State{Addresses: []resolver.Address{address}})
	own := []grpc.DialOption{
		grpc.WithResolvers(fixed),
		grpc.WithTransportCredentials(&singleConnection{TransportCredentials: d.transport}),
	}
	return grpc.NewClient("holdfast:///nodes", slices.Concat(own, d.options, overrides)...)
}

var errReconnected = errors.New("the connection was closed before the call was sent")

// singleConnection keeps gRPC from reconnecting by itself. By then the address may lead to another cluster, and only a
// new link would check that.
type singleConnection struct {
	credentials.TransportCredentials
	isUsed atomic.Bool
}

func (s *singleConnection) ClientHandshake(
	ctx context.Context, name string, conn net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	if s.isUsed.Swap(true) {
		return nil, nil, errReconnected
	}
	return s.TransportCredentials.ClientHandshake(ctx, name, conn)
}

func (s *singleConnection) Clone() credentials.TransportCredentials { return s }

// neededNewConnection reports whether singleConnection has refused a call. gRPC keeps only the text of the error.
func neededNewConnection(err error) bool {
	return err != nil && strings.Contains(err.Error(), errReconnected.Error())
}

// tlsMismatch returns an error if a connection has failed because only one side uses TLS, and otherwise nil.
func (d *dialer) tlsMismatch(ctx context.Context, to endpoint, failure *Error) *Error {
	switch {
	case strings.Contains(failure.Message, "does not look like a TLS handshake"):
		return invalid("%s does not use TLS: connect without TLS, or give the node a certificate", to.name)
	case !d.usesTLS && strings.Contains(failure.Message, "preface"):
		// A node with TLS just closes the connection, as a forwarded port with nothing behind it does.
		if d.offersCertificate(ctx, to) {
			return invalid("%s requires TLS: set Config.TLS, or HOLDFAST_TLS_CA, _CERT and _KEY", to.name)
		}
	}
	return nil
}

// offersCertificate begins a TLS handshake, and breaks it off when the certificate arrives.
func (d *dialer) offersCertificate(ctx context.Context, to endpoint) bool {
	var hasOffered atomic.Bool
	config := &tls.Config{
		InsecureSkipVerify: true, // VerifyConnection refuses every certificate.
		VerifyConnection: func(tls.ConnectionState) error {
			hasOffered.Store(true)
			return errors.New("the handshake was only a probe")
		},
	}
	conn, err := d.dial(to, grpc.WithTransportCredentials(credentials.NewTLS(config)))
	if err != nil {
		return false
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, tlsProbeTimeout)
	defer cancel()
	_, err = pb.NewCacheClient(conn).Stream(ctx, grpc.WaitForReady(false))
	return err != nil && hasOffered.Load()
}
