package main

// Connections and unary calls, the same for Holdfast and etcd.

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"log"
	"math/rand"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
)

var (
	deadline = flag.Float64("deadline", 0, "seconds of each call; 0: none")
	isTraced = flag.Bool("traced", false, "as inside a traced request: each call has its own traceparent and deadline")
	oneIn    = flag.Int("sampled-one-in", 1, "with -traced: of so many calls, one is sampled")
	token    = flag.String("token", "", "sent with each call")
	caFile   = flag.String("ca", "", "use TLS and trust this file")
	certFile = flag.String("cert", "", "the client's certificate")
	keyFile  = flag.String("key", "", "its key")
)

// security is plaintext or mutual TLS. No session is resumed, so each connection makes a full handshake.
func security() grpc.DialOption {
	if *caFile == "" {
		return grpc.WithTransportCredentials(insecure.NewCredentials())
	}
	trusted := x509.NewCertPool()
	pem, err := os.ReadFile(*caFile)
	if err != nil || !trusted.AppendCertsFromPEM(pem) {
		log.Fatalf("no certificate in %s: %v", *caFile, err)
	}
	pair, err := tls.LoadX509KeyPair(*certFile, *keyFile)
	check("reading the client's certificate", err)
	config := &tls.Config{RootCAs: trusted, Certificates: []tls.Certificate{pair}}
	return grpc.WithTransportCredentials(credentials.NewTLS(config))
}

// dial returns at once: the first call connects.
func dial(address string, options ...grpc.DialOption) *grpc.ClientConn {
	conn, err := grpc.NewClient("passthrough:///"+address, append(options, grpc.WithNoProxy())...)
	check("preparing a connection to "+address, err)
	return conn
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

func invoke(conn *grpc.ClientConn, method string, request []byte, options ...grpc.CallOption) ([]byte, error) {
	ctx, patience := context.Background(), duration(*deadline)
	if *token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+*token)
	}
	if *isTraced {
		flags := 0
		if rand.Intn(*oneIn) == 0 {
			flags = 1
		}
		trace := fmt.Sprintf("00-%016x%016x-%016x-%02x", rand.Uint64(), rand.Uint64(), rand.Uint64(), flags)
		ctx = metadata.AppendToOutgoingContext(ctx, "traceparent", trace)
		patience -= duration(*deadline * rand.Float64() / 2)
	}
	if patience > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, patience)
		defer cancel()
	}
	var answer []byte
	err := conn.Invoke(ctx, method, request, &answer, append(options, grpc.ForceCodec(raw{}))...)
	return answer, err
}
