package main

// The loads of Holdfast and etcd: one gRPC call for each operation, as a generated stub makes it.

import (
	"bytes"
	"flag"
	"fmt"
	"log"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"
)

const holdfastGet = "/holdfast.v1.Cache/Get"

var hasRequestIds = flag.Bool("request-ids", false, "each holdfast-put has a request id")

// unaryLoad is a method with a request for each key.
type unaryLoad struct {
	method  string
	request func(place int) []byte
	// The answer must have this field. That of a get must be the key's value.
	answer []protowire.Number
	isGet  bool
}

func holdfastKey(place int) []byte { return part(1, part(2, []byte(key(place)))) }
func holdfastPut(place int) []byte { return join(holdfastKey(place), part(2, part(1, value(place)))) }
func etcdKey(place int) []byte     { return part(1, []byte(key(place))) }
func etcdPut(place int) []byte     { return join(etcdKey(place), part(2, value(place))) }

func etcdSerializable(place int) []byte { return join(etcdKey(place), number(7, 1)) }

// etcdTxn puts -batch keys that lie side by side, as those of a frame do.
func etcdTxn(place int) []byte {
	steps := make([][]byte, *batch)
	for i := range steps {
		steps[i] = part(2, part(2, etcdPut((place+i)%*keys)))
	}
	return join(steps...)
}

var unaryLoads = map[string]unaryLoad{
	"holdfast-lget": {holdfastGet, holdfastKey, []protowire.Number{3, 2}, true},
	"holdfast-put":  {"/holdfast.v1.Cache/Put", holdfastPut, []protowire.Number{2}, false},
	"etcd-lget":     {"/etcdserverpb.KV/Range", etcdKey, []protowire.Number{2, 5}, true},
	"etcd-sget":     {"/etcdserverpb.KV/Range", etcdSerializable, []protowire.Number{2, 5}, true},
	"etcd-put":      {"/etcdserverpb.KV/Put", etcdPut, []protowire.Number{1, 3}, false},
	"etcd-txn":      {"/etcdserverpb.KV/Txn", etcdTxn, []protowire.Number{3}, false},
}

// value repeats its key, so that the answer to another call is noticed.
func value(place int) []byte {
	name := []byte(key(place))
	return bytes.Repeat(name, *valueBytes/len(name)+1)[:*valueBytes]
}

// unaryCalls gives each caller a row of the pool, whose connections it takes in turn.
// Requests are encoded before the measurement.
func unaryCalls(name string, rows [][]*grpc.ClientConn) calls {
	load, isKnown := unaryLoads[name]
	if !isKnown {
		log.Fatalf("no such load: %q; see -help", name)
	}
	requests, values := make([][]byte, *keys), make([][]byte, *keys)
	for place := range requests {
		requests[place], values[place] = load.request(place), value(place)
	}
	send := invoke
	if *hasRequestIds && name == "holdfast-put" {
		send = newSession(rows[0][0]).invoke
	}
	return func(caller int) call {
		row, turn := rows[caller%len(rows)], caller
		return func(place int) error {
			turn++
			answer, err := send(row[turn%len(row)], load.method, requests[place])
			found := field(answer, load.answer...)
			if err == nil && (found == nil || load.isGet && !bytes.Equal(found, values[place])) {
				return fmt.Errorf("wrong answer for %s: %.200q", key(place), answer)
			}
			return err
		}
	}
}

// unary returns the calls of -load and the puts of its system, after it has put every key if -fill says so.
func unary() (load, puts calls) {
	rows := pool()
	if *fill || *putShare > 0 {
		system, _, _ := strings.Cut(*loadName, "-")
		puts = unaryCalls(system+"-put", rows)
	}
	if *fill {
		forEach(*keys, puts)
	}
	return unaryCalls(*loadName, rows), puts
}
