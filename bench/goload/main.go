// Goload is the compiled client of the benchmarks: unary calls to Holdfast and etcd, commands to Redis, and devices.
// In Python, the client would take as much CPU as the servers.
//
// It works like bench/generator.py: the same closed loop, keys and protocol. open.go has the open load.
// On stdout it prints one JSON object a line:
//
//	{"event":"warm"}          the keys exist and the warm-up is over; it now waits for a line on stdin
//	{"event":"measured",...}  the time is over
//	{"event":"written"}       the latencies are in the file -samples, as little-endian float64 seconds
//
// Each further line on stdin starts another measurement. A line has its seconds, or is empty for those of -seconds.
// After the seconds it may have another -rate.
package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"runtime/debug"
	"strings"
	"sync"
	"time"
)

var (
	loadName   = flag.String("load", "", "holdfast-lget|put, etcd-lget|sget|put|txn, redis-set-wait, fleet or idle")
	endpoints  = flag.String("endpoints", "", "HOST:PORT, several with commas")
	callers    = flag.Int("callers", 1, "callers, each with one request under way")
	conns      = flag.Int("conns", 1, "shared connections to each endpoint; with Redis each caller has its own")
	keys       = flag.Int("keys", 10000, "keys in the space")
	valueBytes = flag.Int("value", 256, "bytes of a value")
	batch      = flag.Int("batch", 1, "puts in a transaction")
	fill       = flag.Bool("fill", false, "put every key first")
	warmup     = flag.Float64("warmup", 1, "seconds before the measurement")
	seconds    = flag.Float64("seconds", 3, "of the measurement")
	samples    = flag.String("samples", "", "file for the latencies")
)

// call does the load's operation at one place of the key space.
type call func(place int) error

// calls gives each caller its call.
type calls func(caller int) call

// measurement is what a line on stdin asks for.
type measurement struct{ seconds, rate float64 }

// outcome is that of one caller.
type outcome struct {
	took    []float64
	errors  int
	last    error
	untimed int
}

func (o *outcome) fail(err error) { o.errors, o.last = o.errors+1, err }

func main() {
	log.SetFlags(0)
	log.SetPrefix("goload: ")
	flag.Parse()
	debug.SetGCPercent(400) // leaves more of the machine to the servers
	switch *loadName {
	case "fleet":
		returning()
	case "idle":
		idle()
	case "redis-set-wait":
		measure(redisSetWait, nil)
	default:
		measure(unary())
	}
}

func measure(callOf, putOf calls) {
	all, puts := make([]call, *callers), make([]call, *callers)
	for caller := range all {
		all[caller] = callOf(caller)
		if *putShare > 0 {
			puts[caller] = putOf(caller)
		}
	}
	send := func(asked measurement) []outcome {
		if asked.rate > 0 {
			return arrive(all, puts, asked)
		}
		return run(all, asked.seconds)
	}
	send(measurement{*warmup, *rate})
	for asked := waitForStart(); ; asked = nextMeasurement() {
		began := time.Now()
		report(send(asked), began, nil)
	}
}

// together runs count goroutines and waits for them.
func together(count int, work func(number int)) {
	var all sync.WaitGroup
	all.Add(count)
	for number := 0; number < count; number++ {
		go func(number int) {
			defer all.Done()
			work(number)
		}(number)
	}
	all.Wait()
}

// forEach makes one call for each place. A failure ends the program.
func forEach(places int, callOf calls) {
	const atOnce = 128
	together(atOnce, func(caller int) {
		do := callOf(caller)
		for place := caller; place < places; place += atOnce {
			check("preparing", do(place))
		}
	})
}

// run lets every caller call again and again until the time is over.
func run(all []call, seconds float64) []outcome {
	outcomes, end := make([]outcome, len(all)), time.Now().Add(duration(seconds))
	together(len(all), func(caller int) { outcomes[caller] = loop(caller, all[caller], end) })
	return outcomes
}

// loop takes the places in the order of generator.py.
func loop(caller int, do call, end time.Time) (made outcome) {
	place := caller * 7919
	for before := time.Now(); before.Before(end); before = time.Now() {
		place = (place + 104729) % *keys
		if err := do(place); err != nil {
			made.fail(err)
		} else {
			made.took = append(made.took, time.Since(before).Seconds())
		}
	}
	return made
}

var stdin = bufio.NewReader(os.Stdin)

// waitForStart returns the first measurement.
func waitForStart() measurement {
	say(map[string]any{"event": "warm"})
	return nextMeasurement()
}

func nextMeasurement() measurement {
	line, err := stdin.ReadString('\n')
	if err == io.EOF { // no further measurement is wanted
		os.Exit(0)
	}
	check("waiting for a line on stdin", err)
	asked := measurement{*seconds, *rate}
	figures := []any{&asked.seconds, &asked.rate}
	_, err = fmt.Sscan(line, figures[:min(len(strings.Fields(line)), len(figures))]...)
	check("reading the seconds and the rate from stdin", err)
	return asked
}

// report prints the result and writes the samples.
func report(outcomes []outcome, began time.Time, counts map[string]int) {
	succeeded, failed, last := 0, 0, ""
	for _, made := range outcomes {
		succeeded += len(made.took) + made.untimed
		failed += made.errors
		if made.last != nil {
			last = made.last.Error()
		}
	}
	say(map[string]any{
		"event": "measured", "operations": succeeded * *batch, "errors": failed, "last_error": last,
		"seconds": time.Since(began).Seconds(), "counts": counts,
	})
	var encoded bytes.Buffer
	for _, made := range outcomes {
		check("encoding the samples", binary.Write(&encoded, binary.LittleEndian, made.took))
	}
	check("writing the samples", os.WriteFile(*samples, encoded.Bytes(), 0o600))
	say(map[string]any{"event": "written"})
}

func say(event map[string]any) { check("printing", json.NewEncoder(os.Stdout).Encode(event)) }

func check(doing string, err error) {
	if err != nil {
		log.Fatalf("%s: %v", doing, err)
	}
}

func addresses() []string { return strings.Split(*endpoints, ",") }

func duration(seconds float64) time.Duration { return time.Duration(seconds * float64(time.Second)) }

func key(place int) string { return fmt.Sprintf("device/%012d", place) }
