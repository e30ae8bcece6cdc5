package holdfast

import (
	"bytes"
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

func newGetCall(key string, level Level) *call {
	k := newKeyCall(key)
	k.setLevel(level)
	return k
}

func newDeleteCall(key string, options *pb.Delete) *call {
	k := newKeyCall(key)
	k.operation.Kind, k.isWrite = &pb.Operation_Delete{Delete: options}, true
	return k
}

func newReadCall(key nearKey, level Level) *call {
	if key.view == asValue {
		return newGetCall(key.name, level)
	}
	k := deviceCall(key.name, false)
	k.level = level
	k.operation.Kind = &pb.Operation_GetDevice{GetDevice: &pb.DevicesGetRequest{Device: key.name, View: key.view}}
	return k
}

// read returns the result for a key or a device, which the near cache may share, and the TTL that remains.
func (c *Client) read(ctx context.Context, key nearKey, level Level) (_ *pb.Result, ttlMs uint64, failure *Error) {
	var k *call
	if c.near.serves(ctx, key.name, level) {
		if held, ttlMs := c.near.hit(key, level); held != nil {
			return held, ttlMs, nil
		}
		k, failure = c.near.fetch(ctx, key, level)
	} else {
		k = newReadCall(key, level)
		failure = c.do(ctx, k)
	}
	return k.result, k.result.GetTtlMs(), failure
}

// write makes a write, and returns its result.
func (c *Client) write(ctx context.Context, k *call) (*pb.Result, error) {
	k.isWrite = true
	if failure := c.deleteHiddenMarkers(ctx, &k.operation); failure != nil {
		return nil, failure
	}
	if failure := c.do(ctx, k); failure != nil {
		return nil, failure
	}
	return k.result, nil
}

// Get reads a key. The item is nil if the key does not exist, or holds only a marker of get-or-load.
func (c *Client) Get(ctx context.Context, key string, level ...Level) (*Item, error) {
	result, ttlMs, failure := c.read(ctx, nearKey{name: key}, chosenLevel(level))
	if failure != nil || c.markers.hide(key, result.Value) {
		return nil, failure.orNil()
	}
	value := result.Value
	if c.near != nil {
		value = bytes.Clone(value)
	}
	return newItem(key, value, result.Revision, ttlMs), nil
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
	result, err := c.write(ctx, newDeleteCall(key, newDelete(condition)))
	return result.GetDeleted() > 0, err
}

// Remove is Delete, but write-behind also deletes the key's row, even if the key is not cached.
func (c *Client) Remove(ctx context.Context, key string, condition ...IfRevision) (bool, error) {
	options := newDelete(condition)
	options.Removes = true
	result, err := c.write(ctx, newDeleteCall(key, options))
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

// Touch gives an existing key a new time to live. It needs a TTL, which may be Forever.
func (c *Client) Touch(ctx context.Context, key string, ttl ...TTL) error {
	_, err := c.Renew(ctx, key, ttl...)
	return err
}

// Renew is Touch, but also reports whether the key exists.
func (c *Client) Renew(ctx context.Context, key string, ttl ...TTL) (bool, error) {
	if len(ttl) == 0 {
		return false, invalid("the TTL is required: give one, or Forever if the key must never expire")
	}
	put, err := newPut(nil, putOptions(ttl))
	if err != nil {
		return false, err
	}
	k := newKeyCall(key)
	k.operation.Kind = &pb.Operation_Touch{Touch: &pb.Touch{TtlMs: new(put.TtlMs)}}
	result, err := c.write(ctx, k)
	return result.GetRevision() != 0, err
}
