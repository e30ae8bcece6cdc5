// Makes gRPC calls with grpc-go. tests/conformance/clients.py describes its arguments, input and output.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	_ "google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"
)

type raw struct{}

func (raw) Marshal(v any) ([]byte, error)      { return v.([]byte), nil }
func (raw) Unmarshal(data []byte, v any) error { *v.(*[]byte) = data; return nil }
func (raw) Name() string                       { return "proto" }

type call struct {
	stream grpc.ClientStream
	unsent chan []byte
	cancel context.CancelFunc
}

var encode = base64.StdEncoding.EncodeToString

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func ended(id string, err error, trailers metadata.MD) {
	if err == io.EOF {
		err = nil
	}
	found, why := status.Convert(err), strings.Join(trailers.Get("holdfast-error-bin"), "")
	fmt.Println(id, "status", int(found.Code()), encode([]byte(found.Message())), encode([]byte(why)))
}

func connect(addresses string, files []string) *grpc.ClientConn {
	security := grpc.WithTransportCredentials(insecure.NewCredentials())
	if len(files) > 0 {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(must(os.ReadFile(files[0])))
		own := []tls.Certificate{must(tls.LoadX509KeyPair(files[1], files[2]))}
		security = grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{RootCAs: roots, Certificates: own}))
	}
	var state resolver.State
	for address := range strings.SplitSeq(addresses, ",") {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: address})
	}
	nodes := manual.NewBuilderWithScheme("nodes")
	nodes.InitialState(state)
	return must(grpc.NewClient("nodes:///localhost", security, grpc.WithResolvers(nodes),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}]}`)))
}

func start(connection *grpc.ClientConn, id string, rest []string) *call {
	timeout := time.Duration(must(strconv.Atoi(rest[1]))) * time.Millisecond
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	options := []grpc.CallOption{grpc.ForceCodec(raw{})}
	if rest[2] == "gzip" {
		options = append(options, grpc.UseCompressor("gzip"))
	}
	if len(rest) > 3 {
		go func() {
			defer cancel()
			var response []byte
			var trailers metadata.MD
			request := must(base64.StdEncoding.DecodeString(rest[3]))
			err := connection.Invoke(ctx, rest[0], request, &response, append(options, grpc.Trailer(&trailers))...)
			if err == nil {
				fmt.Println(id, "message", encode(response))
			}
			ended(id, err, trailers)
		}()
		return nil
	}
	both := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	opened := &call{must(connection.NewStream(ctx, both, rest[0], options...)), make(chan []byte, 1000), cancel}
	go func() {
		for message := range opened.unsent {
			opened.stream.SendMsg(message) // RecvMsg reports a failure
		}
		opened.stream.CloseSend()
	}()
	return opened
}

func read(id string, stream grpc.ClientStream) {
	for {
		var message []byte
		if err := stream.RecvMsg(&message); err != nil {
			ended(id, err, stream.Trailer())
			return
		}
		fmt.Println(id, "message", encode(message))
	}
}

func main() {
	connection, calls := connect(os.Args[1], os.Args[2:]), map[string]*call{}
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 1<<26)
	for lines.Scan() {
		words := strings.Split(lines.Text(), " ")
		switch id := words[0]; words[1] {
		case "unary", "open":
			calls[id] = start(connection, id, words[2:])
		case "send":
			calls[id].unsent <- must(base64.StdEncoding.DecodeString(words[2]))
		case "close":
			close(calls[id].unsent)
		case "read":
			go read(id, calls[id].stream)
		case "cancel":
			calls[id].cancel()
		}
	}
}
