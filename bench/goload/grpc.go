package main

// Connections to Holdfast, and the headers of calls that do not go through the package.

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"log"
	"os"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
)

var (
	token    = flag.String("token", "", "the API token")
	caFile   = flag.String("ca", "", "use mutual TLS and trust this file")
	certFile = flag.String("cert", "", "the client's certificate")
	keyFile  = flag.String("key", "", "its key")
)

// tlsConfig is nil for plaintext. No session is resumed, so each connection makes a full handshake.
func tlsConfig() *tls.Config {
	if *caFile == "" {
		return nil
	}
	trusted := x509.NewCertPool()
	pem, err := os.ReadFile(*caFile)
	if err != nil || !trusted.AppendCertsFromPEM(pem) {
		log.Fatalf("no certificate in %s: %v", *caFile, err)
	}
	pair, err := tls.LoadX509KeyPair(*certFile, *keyFile)
	check("reading the client's certificate", err)
	return &tls.Config{RootCAs: trusted, Certificates: []tls.Certificate{pair}}
}

func security() grpc.DialOption {
	if config := tlsConfig(); config != nil {
		return grpc.WithTransportCredentials(credentials.NewTLS(config))
	}
	return grpc.WithTransportCredentials(insecure.NewCredentials())
}

// dial returns at once: the first call connects.
func dial(address string, options ...grpc.DialOption) *grpc.ClientConn {
	conn, err := grpc.NewClient("passthrough:///"+address, append(options, grpc.WithNoProxy())...)
	check("preparing a connection to "+address, err)
	return conn
}

func withHeaders(ctx context.Context) context.Context {
	if *token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+*token)
	}
	return ctx
}
