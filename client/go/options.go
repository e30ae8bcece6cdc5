package holdfast

import (
	"time"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// Options of writes.
type (
	TTL        time.Duration // The time to live, 10 ms to 10 years. An increment sets it only if it creates the key.
	IfRevision uint64        // The key must have this revision. 0: it must not exist.
	IfExists   bool          // The key must exist, or must not.
	Initial    int64         // What an absent key counts as.
	Minimum    int64         // The least permitted sum.
	Maximum    int64         // The greatest permitted sum.

	PutOption       interface{ put(*pb.Put, *error) }             // TTL, IfRevision or IfExists
	IncrementOption interface{ increment(*pb.Increment, *error) } // TTL, Initial, Minimum or Maximum
)

func (o TTL) put(p *pb.Put, err *error)      { p.TtlMs = o.ms(err) }
func (o IfRevision) put(p *pb.Put, _ *error) { p.IfRevision = (*uint64)(&o) }
func (o IfExists) put(p *pb.Put, _ *error) {
	p.IfPresent, p.IfAbsent = p.IfPresent || bool(o), p.IfAbsent || !bool(o) // the node refuses both together
}
func (o TTL) increment(i *pb.Increment, err *error)   { i.TtlMs = o.ms(err) }
func (o Initial) increment(i *pb.Increment, _ *error) { i.Initial = int64(o) }
func (o Minimum) increment(i *pb.Increment, _ *error) { i.Minimum = (*int64)(&o) }
func (o Maximum) increment(i *pb.Increment, _ *error) { i.Maximum = (*int64)(&o) }

func (o TTL) ms(err *error) uint64 {
	if time.Duration(o) < 10*time.Millisecond {
		*err = invalid("the TTL is %v, but must be at least 10ms; a key without one never expires", time.Duration(o))
	}
	return uint64(time.Duration(o).Milliseconds())
}

// Level says how fresh a read must be.
type Level struct {
	level pb.Level
	bound time.Duration
}

// The levels without a bound.
var (
	Linearizable = Level{}                              // The default: sees every write that was acknowledged before.
	Session      = Level{level: pb.Level_LEVEL_SESSION} // Sees all that this client has read or written.
	Any          = Level{level: pb.Level_LEVEL_ANY}     // Whatever a replica has, also without a majority.
)

// Bounded is the level of an answer that is at most so old: 1 ms to 1 h.
func Bounded(age time.Duration) Level { return Level{pb.Level_LEVEL_BOUNDED, age} }

func (c *Client) freshness(levels []Level) (get *pb.Get, seen *pb.Token) {
	for _, l := range levels { // a bound out of range stays so, and the node refuses it
		get = &pb.Get{Level: l.level, BoundMs: uint32(min(max(l.bound.Milliseconds(), 0), 1<<32-1))}
	}
	if get.GetLevel() == pb.Level_LEVEL_SESSION {
		seen = c.seen.message()
	}
	return get, seen
}

// Txn runs the steps of Then if all conditions hold, and otherwise those of Else.
type Txn struct {
	If         []Compare
	Then, Else []Op
}

// Compare is a condition of a transaction.
type Compare = *pb.Compare

// HasRevision holds if the key has this revision.
func HasRevision(key string, revision uint64) Compare {
	return &pb.Compare{Key: []byte(key), Test: &pb.Compare_Revision{Revision: revision}}
}

// Exists holds if the key exists, or with false if it does not.
func Exists(key string, exists bool) Compare {
	return &pb.Compare{Key: []byte(key), Test: &pb.Compare_Exists{Exists: exists}}
}

// Op is a step of a transaction.
type Op struct {
	step *pb.TxnOperation
	err  error
}

// OpGet is Client.Get as a step.
func OpGet(key string) Op {
	return Op{step: &pb.TxnOperation{Key: []byte(key), Kind: &pb.TxnOperation_Get{Get: &pb.Get{}}}}
}

// OpPut is Client.Put as a step.
func OpPut(key string, value []byte, options ...PutOption) Op {
	op := Op{step: &pb.TxnOperation{Key: []byte(key), Kind: &pb.TxnOperation_Put{Put: &pb.Put{Value: value}}}}
	for _, option := range options {
		option.put(op.step.GetPut(), &op.err)
	}
	return op
}

// OpDelete is Client.Delete as a step.
func OpDelete(key string, condition ...IfRevision) Op {
	op := Op{step: &pb.TxnOperation{Key: []byte(key), Kind: &pb.TxnOperation_Delete{Delete: &pb.Delete{}}}}
	for _, revision := range condition {
		op.step.GetDelete().IfRevision = (*uint64)(&revision)
	}
	return op
}

// OpIncrement is Client.Increment as a step.
func OpIncrement(key string, by int64, options ...IncrementOption) Op {
	op := Op{step: &pb.TxnOperation{Key: []byte(key), Kind: &pb.TxnOperation_Increment{Increment: &pb.Increment{By: by}}}}
	for _, option := range options {
		option.increment(op.step.GetIncrement(), &op.err)
	}
	return op
}
