package main

// An open load: calls arrive at random times, whether or not the servers keep up.

import (
	"errors"
	"flag"
	"math/rand"
	"sync"
	"syscall"
	"time"
)

var (
	rate     = flag.Float64("rate", 0, "calls a second of an open load, of which at most -callers are under way; 0: closed loop")
	putShare = flag.Float64("put-share", 0, "of an open load: the share of its calls that are puts instead, and are not timed")
)

var errDropped = errors.New("not sent, because all callers were waiting")

// arrive times each call from when it was due. puts: for each caller, its call for -put-share.
func arrive(all, puts []call, asked measurement) []outcome {
	outcomes, free := make([]outcome, len(all)+1), make(chan int, len(all))
	for caller := range all {
		free <- caller
	}
	var underWay sync.WaitGroup
	due := time.Now()
	for end := due.Add(duration(asked.seconds)); due.Before(end); due = due.Add(duration(rand.ExpFloat64() / asked.rate)) {
		sleepUntil(due)
		select {
		case caller := <-free:
			underWay.Add(1)
			go func(due time.Time) {
				defer underWay.Done()
				outcomes[caller].arrive(all[caller], puts[caller], due)
				free <- caller
			}(due)
		default:
			outcomes[len(all)].fail(errDropped)
		}
	}
	underWay.Wait()
	return outcomes
}

func (o *outcome) arrive(do, put call, due time.Time) {
	isTimed := rand.Float64() >= *putShare
	if !isTimed {
		do = put
	}
	if err := do(rand.Intn(*keys)); err != nil {
		o.fail(err)
	} else if isTimed {
		o.took = append(o.took, time.Since(due).Seconds())
	} else {
		o.untimed++
	}
}

// sleepUntil asks the kernel, because time.Sleep is up to a millisecond late in an idle program.
func sleepUntil(due time.Time) {
	for left := time.Until(due); left > 0; left = time.Until(due) {
		pause := syscall.NsecToTimespec(left.Nanoseconds())
		_ = syscall.Nanosleep(&pause, nil) // a signal ends it early
	}
}
