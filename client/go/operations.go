package holdfast

import (
	"context"
	"time"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// Item is a key with its value.
type Item struct {
	Key      string
	Value    []byte
	Revision uint64
	TTL      time.Duration // what remains; 0: the key does not expire
}

// newItem returns nil for a key that does not exist.
func newItem(key string, value []byte, revision, ttlMs uint64) *Item {
	if revision == 0 {
		return nil
	}
	if len(value) == 0 {
		value = nil // as from a unary call
	}
	return &Item{Key: key, Value: value, Revision: revision, TTL: time.Duration(ttlMs) * time.Millisecond}
}

func newKeyCall(key string) *call {
	k := &call{key: []byte(key)}
	k.operation.Key = k.key
	return k
}

// write makes a write, and returns its result.
func (c *Client) write(ctx context.Context, k *call) (*pb.Result, error) {
	k.isWrite = true
	if failure := c.do(ctx, k); failure != nil {
		return nil, failure
	}
	return k.result, nil
}

// Get reads a key. The item is nil if the key does not exist.
func (c *Client) Get(ctx context.Context, key string, level ...Level) (*Item, error) {
	k := newKeyCall(key)
	k.setLevel(chosenLevel(level))
	if failure := c.do(ctx, k); failure != nil {
		return nil, failure
	}
	return newItem(key, k.result.Value, k.result.Revision, k.result.TtlMs), nil
}

// Put writes a key and returns its new revision. A condition that does not hold is REASON_CONDITION_FAILED.
// The value must not change until Put returns.
func (c *Client) Put(ctx context.Context, key string, value []byte, options ...PutOption) (uint64, error) {
	put, err := newPut(value, options)
	if err != nil {
		return 0, err
	}
	k := newKeyCall(key)
	k.operation.Kind = &pb.Operation_Put{Put: put}
	result, err := c.write(ctx, k)
	return result.GetRevision(), err
}

// CompareAndSet writes a key if it has this revision, or with 0 if it does not exist.
func (c *Client) CompareAndSet(ctx context.Context, key string, revision uint64, value []byte, ttl ...TTL) (uint64, error) {
	return c.Put(ctx, key, value, append(putOptions(ttl), IfRevision(revision))...)
}

// Delete deletes a key and reports whether it existed.
func (c *Client) Delete(ctx context.Context, key string, condition ...IfRevision) (bool, error) {
	k := newKeyCall(key)
	k.operation.Kind = &pb.Operation_Delete{Delete: newDelete(condition)}
	result, err := c.write(ctx, k)
	return result.GetDeleted() > 0, err
}

// Increment adds to a decimal number and returns the sum.
func (c *Client) Increment(ctx context.Context, key string, by int64, options ...IncrementOption) (int64, error) {
	increment, err := newIncrement(by, options)
	if err != nil {
		return 0, err
	}
	k := newKeyCall(key)
	k.operation.Kind = &pb.Operation_Increment{Increment: increment}
	result, err := c.write(ctx, k)
	return result.GetNumber(), err
}

// Touch gives an existing key a new time to live. Without one, the key no longer expires.
func (c *Client) Touch(ctx context.Context, key string, ttl ...TTL) error {
	put, err := newPut(nil, putOptions(ttl))
	if err != nil {
		return err
	}
	k := newKeyCall(key)
	k.operation.Kind = &pb.Operation_Touch{Touch: &pb.Touch{TtlMs: put.TtlMs}}
	_, err = c.write(ctx, k)
	return err
}
