// A device in Go. Usage: device HOST:PORT NAME
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"log"
	"math/rand"
	"os"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const syncEvery = 5 * time.Minute

type object = map[string]any

// merge applies a JSON merge patch.
func merge(target any, patch object) object {
	result, ok := target.(object)
	if !ok {
		result = object{}
	}
	for name, value := range patch {
		if inner, ok := value.(object); ok {
			result[name] = merge(result[name], inner)
		} else if value == nil {
			delete(result, name)
		} else {
			result[name] = value
		}
	}
	return result
}

// waitForChange returns when there is something to fetch, or it is time to sync anyway.
func waitForChange(devices pb.DevicesClient, name, point string) error {
	ctx, cancel := context.WithTimeout(context.Background(), syncEvery/2+time.Duration(rand.Int63n(int64(syncEvery))))
	defer cancel()
	watch, err := devices.Watch(ctx, &pb.DevicesWatchRequest{Namespace: "fleet", Device: name, Since: point})
	for err == nil {
		var change *pb.DevicesWatchResponse
		if change, err = watch.Recv(); ctx.Err() != nil || err == nil && change.Point != point {
			return nil
		}
	}
	return err
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// security is TLS with the files that HOLDFAST_TLS_CA, _CERT and _KEY name. Plaintext if none is set.
func security() credentials.TransportCredentials {
	ca, cert, key := os.Getenv("HOLDFAST_TLS_CA"), os.Getenv("HOLDFAST_TLS_CERT"), os.Getenv("HOLDFAST_TLS_KEY")
	if ca+cert+key == "" {
		return insecure.NewCredentials()
	}
	settings := &tls.Config{}
	if ca != "" {
		roots, err := os.ReadFile(ca)
		must(err)
		if settings.RootCAs = x509.NewCertPool(); !settings.RootCAs.AppendCertsFromPEM(roots) {
			log.Fatalf("%s has no certificate in PEM form", ca)
		}
	}
	if cert+key != "" {
		pair, err := tls.LoadX509KeyPair(cert, key)
		must(err)
		settings.Certificates = []tls.Certificate{pair}
	}
	return credentials.NewTLS(settings)
}

func main() {
	// Not holdfast.Connect, which connects to all nodes and reconnects too quickly for a fleet.
	conn, err := grpc.NewClient(os.Args[1], grpc.WithTransportCredentials(security()))
	must(err)
	devices, name, pause := pb.NewDevicesClient(conn), os.Args[2], time.Second
	settings, point := object{}, "" // a real device keeps these two in one file
	// With it, a report that arrives late does not count.
	sequence := uint64(time.Now().UnixMilli())
	for isRefused := false; ; sequence++ {
		var trailer metadata.MD
		report, _ := json.Marshal(settings)
		if isRefused { // settings matter more than reports
			report = nil
		}
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
		missed, err := devices.Sync(ctx, &pb.DevicesSyncRequest{
			Namespace: "fleet", Device: name, Since: point, Reported: string(report), Replace: true,
			Sequence: sequence,
		}, grpc.Trailer(&trailer))
		cancel()
		if stored := trailer.Get("holdfast-sequence"); len(stored) > 0 { // the clock was ahead before the restart
			sequence, _ = strconv.ParseUint(stored[0], 10, 64)
			sequence += 1000
			continue
		}
		code, told := status.Code(err), trailer.Get("holdfast-retry-after-ms")
		isRefused = code == codes.InvalidArgument || code == codes.FailedPrecondition ||
			code == codes.ResourceExhausted && len(told) == 0
		if err == nil && missed.Patch != "" { // the next sync reports them
			var patch object
			decoder := json.NewDecoder(strings.NewReader(missed.Patch))
			decoder.UseNumber()
			must(decoder.Decode(&patch))
			if missed.Full {
				settings = object{}
			}
			settings, point = merge(settings, patch), missed.Point
			text, _ := json.Marshal(settings)
			fmt.Println(string(text))
		} else if err == nil {
			pause, err = time.Second, waitForChange(devices, name, point)
		}
		if err != nil {
			log.Print(err)
			wait := time.Duration(rand.Int63n(int64(pause)))
			if len(told) > 0 {
				wait, _ = time.ParseDuration(told[0] + "ms")
			}
			time.Sleep(wait)
			if pause < syncEvery {
				pause *= 2
			}
		}
	}
}
