package holdfast

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"os"
	"regexp"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"
)

const reloadInterval = time.Second

var apiTokenPattern = regexp.MustCompile(`^\x{feff}?\s*(?:Bearer )?(holdfast_\w+)\s*$`)

// reloading is a value from files that may be replaced. While loading fails, the last value stays.
type reloading[T any] struct {
	load func() (T, error)

	mu       sync.Mutex
	value    T
	loadedAt time.Time
}

func newReloading[T any](load func() (T, error)) (*reloading[T], error) {
	value, err := load()
	if err != nil {
		return nil, err
	}
	return &reloading[T]{load: load, value: value, loadedAt: time.Now()}, nil
}

func (r *reloading[T]) get() T {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.loadedAt) > reloadInterval {
		r.loadedAt = time.Now()
		if value, err := r.load(); err == nil {
			r.value = value
		}
	}
	return r.value
}

// expire makes the next get load the value again.
func (r *reloading[T]) expire() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.loadedAt = time.Time{}
}

// tlsCredentials supplies the current certificates to each connection.
type tlsCredentials struct {
	credentials.TransportCredentials
	config *reloading[*tls.Config]
}

func (t tlsCredentials) ClientHandshake(
	ctx context.Context, name string, conn net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	return credentials.NewTLS(t.config.get()).ClientHandshake(ctx, name, conn)
}

func (t tlsCredentials) Clone() credentials.TransportCredentials { return t }

// tokenCredentials supplies the current API token to each gRPC call.
type tokenCredentials struct {
	token *reloading[string]
}

func (t tokenCredentials) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	token := t.token.get()
	if token == "" {
		return nil, nil
	}
	return map[string]string{"authorization": "Bearer " + token}, nil
}

func (tokenCredentials) RequireTransportSecurity() bool { return true }

// tlsVariables are the TLS settings of the environment.
type tlsVariables struct {
	ca, cert, key, serverName string
}

func readTLSVariables() tlsVariables {
	return tlsVariables{
		ca:         os.Getenv("HOLDFAST_TLS_CA"),
		cert:       os.Getenv("HOLDFAST_TLS_CERT"),
		key:        os.Getenv("HOLDFAST_TLS_KEY"),
		serverName: os.Getenv("HOLDFAST_TLS_SERVER_NAME"),
	}
}

func (v tlsVariables) load() (*tls.Config, error) {
	if strings.Contains(v.ca+v.cert+v.key, "-----BEGIN") {
		return nil, invalid("HOLDFAST_TLS_CA, _CERT and _KEY take the name of a file, not its content")
	}
	config := &tls.Config{}
	if v.ca != "" {
		pem, err := os.ReadFile(v.ca)
		if err != nil {
			return nil, invalid("HOLDFAST_TLS_CA: %v", err)
		}
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(pem) {
			return nil, invalid("HOLDFAST_TLS_CA: %s has no certificate in PEM form", v.ca)
		}
	}
	if v.cert != "" || v.key != "" {
		pair, err := tls.LoadX509KeyPair(v.cert, cmp.Or(v.key, v.cert))
		if err != nil {
			return nil, invalid("HOLDFAST_TLS_CERT %q and HOLDFAST_TLS_KEY %q: %v", v.cert, v.key, err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}

// loadAPIToken returns the given token, or the one of the environment. It is empty if there is none.
func loadAPIToken(given string) (string, error) {
	text := cmp.Or(given, os.Getenv("HOLDFAST_TOKEN"))
	if text == "" {
		file := os.Getenv("HOLDFAST_TOKEN_FILE")
		if file == "" {
			return "", nil
		}
		content, err := os.ReadFile(file)
		if err != nil { // The file's name is left out, because it may be the token.
			return "", invalid("cannot read HOLDFAST_TOKEN_FILE: %v", errors.Unwrap(err))
		}
		text = string(content)
	}
	match := apiTokenPattern.FindStringSubmatch(text)
	if match == nil {
		return "", invalid("the token is not one word holdfast_..., as `holdfast token create` prints it")
	}
	return match[1], nil
}
