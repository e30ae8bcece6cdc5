package holdfast

import (
	"math"
	"time"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// Options of writes.
type (
	// TTL is the time to live, 10 ms to 10 years. An increment sets it only if it creates the key.
	TTL time.Duration
	// IfRevision demands that the key has this revision, or with 0 that it does not exist.
	IfRevision uint64
	// IfExists demands that the key exists, or with false that it does not.
	IfExists bool
	// Cached marks a copy of a database row, which write-behind does not write back. A Cache is safer: see NewCache.
	Cached bool
	// Initial is what an absent key counts as in an increment.
	Initial int64
	// Minimum is the least sum that an increment may have.
	Minimum int64
	// Maximum is the greatest sum that an increment may have.
	Maximum int64
)

// Forever is the TTL of a key that never expires.
const Forever TTL = math.MinInt64 + 1 // no subtraction of times gives it, not even one that overflows

// PutOption is a TTL, IfRevision, IfExists or Cached.
type PutOption interface {
	applyToPut(*pb.Put) error
}

// IncrementOption is a TTL, Initial, Minimum or Maximum.
type IncrementOption interface {
	applyToIncrement(*pb.Increment) error
}

func (o TTL) milliseconds() (uint64, error) {
	if o == Forever {
		return 0, nil
	}
	if time.Duration(o) < 10*time.Millisecond {
		return 0, invalid("the TTL is %v, but must be at least 10ms; use Forever for a key that never expires", time.Duration(o))
	}
	return uint64(time.Duration(o).Milliseconds()), nil
}

func (o TTL) applyToPut(put *pb.Put) (err error) {
	put.TtlMs, err = o.milliseconds()
	return err
}

func (o IfRevision) applyToPut(put *pb.Put) error {
	put.IfRevision = new(uint64(o))
	return nil
}

func (o IfExists) applyToPut(put *pb.Put) error {
	if o {
		put.IfPresent = true
	} else {
		put.IfAbsent = true
	}
	return nil
}

func (o Cached) applyToPut(put *pb.Put) error {
	put.Cached = bool(o)
	return nil
}

func (o TTL) applyToIncrement(increment *pb.Increment) (err error) {
	increment.TtlMs, err = o.milliseconds()
	return err
}

func (o Initial) applyToIncrement(increment *pb.Increment) error {
	increment.Initial = int64(o)
	return nil
}

func (o Minimum) applyToIncrement(increment *pb.Increment) error {
	increment.Minimum = new(int64(o))
	return nil
}

func (o Maximum) applyToIncrement(increment *pb.Increment) error {
	increment.Maximum = new(int64(o))
	return nil
}

func putOptions(ttl []TTL) []PutOption {
	var options []PutOption
	for _, option := range ttl {
		options = append(options, option)
	}
	return options
}

func newPut(value []byte, options []PutOption) (*pb.Put, error) {
	put := &pb.Put{Value: value}
	for _, option := range options {
		if err := option.applyToPut(put); err != nil {
			return nil, err
		}
	}
	return put, nil
}

func newIncrement(by int64, options []IncrementOption) (*pb.Increment, error) {
	increment := &pb.Increment{By: new(by)}
	for _, option := range options {
		if err := option.applyToIncrement(increment); err != nil {
			return nil, err
		}
	}
	return increment, nil
}

func newDelete(conditions []IfRevision) *pb.Delete {
	message := &pb.Delete{}
	for _, revision := range conditions {
		message.IfRevision = new(uint64(revision))
	}
	return message
}

// Level says how fresh a read must be.
type Level struct {
	level   pb.Level
	boundMs uint32
}

// The levels without a bound.
var (
	// Linearizable is the default. A read sees every write that was acknowledged before it began.
	Linearizable = Level{}
	// Session sees all that this client has read, written or received from a watch.
	Session = Level{level: pb.Level_LEVEL_SESSION}
	// Any is whatever a replica has, even without a majority.
	Any = Level{level: pb.Level_LEVEL_ANY}
)

// Bounded is the level of an answer that is at most so old: 1 ms to 1 h.
func Bounded(age time.Duration) Level {
	// A bound that is out of range stays so, and the node refuses it.
	return Level{level: pb.Level_LEVEL_BOUNDED, boundMs: uint32(min(max(age.Milliseconds(), 0), math.MaxUint32))}
}

func chosenLevel(levels []Level) Level {
	if len(levels) == 0 {
		return Linearizable
	}
	return levels[len(levels)-1]
}

func (l Level) hasValidBound() bool { return l.boundMs >= 1 && l.boundMs <= 3_600_000 }

func (l Level) isServedByFollowers() bool { return l != Linearizable }

// linearizableGet is shared by all such reads, and never changed.
var linearizableGet = &pb.Operation_Get{Get: &pb.Get{}}

func (l Level) operation() *pb.Operation_Get {
	if l == Linearizable {
		return linearizableGet
	}
	return &pb.Operation_Get{Get: &pb.Get{Level: l.level, BoundMs: l.boundMs}}
}
