package holdfast

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// Item is a key with its value.
type Item struct {
	Key      string
	Value    []byte
	Revision uint64
	TTL      time.Duration // what remains; 0: the key does not expire
}

func item(key string, value []byte, revision, ttlMs uint64) *Item {
	if revision == 0 {
		return nil
	}
	return &Item{key, value, revision, time.Duration(ttlMs) * time.Millisecond}
}

func (c *Client) key(name string) *pb.Key {
	return &pb.Key{Namespace: c.config.Namespace, Name: &pb.Key_Key{Key: []byte(name)}}
}

// Get reads a key. The item is nil if the key does not exist.
func (c *Client) Get(ctx context.Context, key string, level ...Level) (*Item, error) {
	in, out := &pb.GetRequest{Key: c.key(key)}, &pb.GetResponse{}
	in.Get, in.Token = c.freshness(level)
	err := c.read(ctx, &call{method: "Get", request: in, response: out}, in.Token)
	return item(key, out.Item.GetValue(), out.Item.GetRevision(), out.Item.GetTtlMs()), err
}

// Put writes a key and returns its new revision. A condition that does not hold is REASON_CONDITION_FAILED.
func (c *Client) Put(ctx context.Context, key string, value []byte, options ...PutOption) (uint64, error) {
	op := OpPut(key, value, options...)
	in, out := &pb.PutRequest{Key: c.key(key), Put: op.step.GetPut()}, &pb.PutResponse{}
	err := c.write(ctx, &call{method: "Put", request: in, response: out, err: op.err}, in.Key, &in.RequestId)
	return out.Revision, err
}

// CompareAndSet writes a key if it has this revision, or with 0 if it does not exist.
func (c *Client) CompareAndSet(ctx context.Context, key string, revision uint64, value []byte, ttl ...TTL) (uint64, error) {
	return c.Put(ctx, key, value, append(putOptions(ttl), IfRevision(revision))...)
}

func putOptions(ttl []TTL) (options []PutOption) {
	for _, option := range ttl {
		options = append(options, option)
	}
	return options
}

// Delete deletes a key and reports whether it existed.
func (c *Client) Delete(ctx context.Context, key string, condition ...IfRevision) (bool, error) {
	in, out := &pb.DeleteRequest{Key: c.key(key), Delete: OpDelete(key, condition...).step.GetDelete()}, &pb.DeleteResponse{}
	err := c.write(ctx, &call{method: "Delete", request: in, response: out}, in.Key, &in.RequestId)
	return out.Deleted > 0, err
}

// Increment adds to a decimal number and returns the sum.
func (c *Client) Increment(ctx context.Context, key string, by int64, options ...IncrementOption) (int64, error) {
	op := OpIncrement(key, by, options...)
	in, out := &pb.IncrementRequest{Key: c.key(key), Increment: op.step.GetIncrement()}, &pb.IncrementResponse{}
	err := c.write(ctx, &call{method: "Increment", request: in, response: out, err: op.err}, in.Key, &in.RequestId)
	return out.Number, err
}

// Touch gives an existing key a new time to live. Without one, the key no longer expires.
func (c *Client) Touch(ctx context.Context, key string, ttl ...TTL) error {
	op := OpPut(key, nil, putOptions(ttl)...)
	in := &pb.TouchRequest{Key: c.key(key), Touch: &pb.Touch{TtlMs: op.step.GetPut().TtlMs}}
	return c.write(ctx, &call{method: "Touch", request: in, response: &pb.TouchResponse{}, err: op.err}, in.Key, &in.RequestId)
}

// Txn runs a transaction on keys of one shard. The result says whether the conditions held, and what each step gave.
func (c *Client) Txn(ctx context.Context, txn Txn) (*pb.TxnResult, error) {
	var steps []*pb.TxnOperation
	in, out := &pb.TxnRequest{Namespace: c.config.Namespace}, &pb.TxnResponse{}
	k, key := &call{method: "Txn", request: in, response: out}, &pb.Key{Namespace: in.Namespace}
	for _, op := range slices.Concat(txn.Then, txn.Else) {
		steps, key, k.err = append(steps, op.step), c.key(string(op.step.GetKey())), cmp.Or(k.err, op.err)
	}
	in.Txn = &pb.Txn{Compares: txn.If, Then: steps[:len(txn.Then)], Otherwise: steps[len(txn.Then):]}
	err := c.write(ctx, k, key, &in.RequestId)
	return out.Result, err
}

// GetMany reads any number of keys, each at its own moment. It returns an item or nil for each, or fails as a whole.
func (c *Client) GetMany(ctx context.Context, keys []string, level ...Level) (items []*Item, _ error) {
	for len(items) < len(keys) {
		in, out := &pb.GetManyRequest{Namespace: c.config.Namespace}, &pb.GetManyResponse{}
		in.Get, in.Token = c.freshness(level)
		for _, key := range keys[len(items):min(len(items)+1000, len(keys))] {
			in.Keys = append(in.Keys, []byte(key))
		}
		rows := func() *pb.Error {
			for _, row := range out.Results {
				if row.Error.GetReason() == pb.Reason_REASON_TOO_MANY_KEYS { // the response is full
					break
				} else if row.Error != nil {
					return row.Error
				}
				items, in.Keys = append(items, item(keys[len(items)], row.Value, row.Revision, row.TtlMs)), in.Keys[1:]
			}
			return nil
		}
		if err := c.read(ctx, &call{method: "GetMany", request: in, response: out, rows: rows}, in.Token); err != nil {
			return nil, err
		}
	}
	return items, nil
}

// PutMany writes any number of keys, not atomically. After an error with the outcome Unknown, some may be stored.
func (c *Client) PutMany(ctx context.Context, values map[string][]byte, ttl ...TTL) error {
	in, out, count, size := &pb.PutManyRequest{Namespace: c.config.Namespace}, &pb.PutManyResponse{}, 0, 0
	k := &call{method: "PutMany", request: in, response: out, rows: func() *pb.Error {
		for _, row := range out.Results {
			if row.Error != nil { // later rows keep their sequences, so they too take effect once
				return row.Error
			}
			in.Rows, in.RequestId.Sequence = in.Rows[1:], in.RequestId.Sequence+1
		}
		return nil
	}}
	for key, value := range values {
		op := OpPut(key, value, putOptions(ttl)...)
		in.Rows, k.err = append(in.Rows, &pb.PutRow{Name: &pb.PutRow_Key{Key: op.step.Key}, Put: op.step.GetPut()}), op.err
		if count, size = count+1, size+len(key)+len(value); count == len(values) || len(in.Rows) == 1000 || size > 1<<20 {
			if err := c.write(ctx, k, c.key(key), &in.RequestId); err != nil {
				return err
			}
			size, k.begun = 0, true
		}
	}
	return nil
}

// DeletePrefix deletes the keys with a prefix page by page, not atomically, and returns their number. Unless it is
// exact, that is a lower bound: an answer was lost while shards were split or merged.
func (c *Client) DeletePrefix(ctx context.Context, prefix string) (deleted uint64, exact bool, _ error) {
	if prefix == "" {
		return 0, false, invalid("the prefix is empty, which would delete all keys")
	}
	keys := &pb.KeyRange{Prefix: []byte(prefix), Places: &pb.Places{}}
	in := &pb.DeleteRequest{Key: &pb.Key{Namespace: c.config.Namespace}, Delete: &pb.Delete{Range: keys, Paged: true}}
	for lost, uncounted := 0, false; ; {
		out := &pb.DeleteResponse{}
		err := c.write(ctx, &call{method: "Delete", request: in, response: out, begun: deleted > 0 || uncounted}, c.key(prefix), &in.RequestId)
		if why, ok := err.(*Error); ok && why.Reason == pb.Reason_REASON_SEQUENCE_REUSED && lost < 10 {
			lost, uncounted = lost+1, true // the page's shards have changed
		} else if deleted, uncounted = deleted+out.Deleted, uncounted || out.Uncounted; err != nil || !out.More {
			return deleted, err == nil && !uncounted, err
		} else if len(out.Next) > 0 {
			keys.Places.Start = out.Next
		}
	}
}

// Scan yields the keys with a prefix. They are read page by page, not at one moment. An error is the last element.
func (c *Client) Scan(ctx context.Context, prefix string, level ...Level) iter.Seq2[*Item, error] {
	return func(yield func(*Item, error) bool) {
		get, _ := c.freshness(level)
		scan := &pb.Scan{Range: &pb.KeyRange{Prefix: []byte(prefix)}, Limit: 1000, Level: get.GetLevel(), BoundMs: get.GetBoundMs()}
		in, out := &pb.ScanRequest{Namespace: c.config.Namespace, Scan: scan}, &pb.ScanResponse{}
		for more := true; more; more = len(scan.From) > 0 {
			_, in.Token = c.freshness(level)
			if err := c.read(ctx, &call{method: "Scan", request: in, response: out}, in.Token); err != nil {
				yield(nil, err)
				return
			}
			for _, row := range out.Page.GetItems() {
				if !yield(item(string(row.Key), row.Value, row.Revision, row.TtlMs), nil) {
					return
				}
			}
			scan.From = out.Page.GetNext()
		}
	}
}

// Changes is one response of a watch. If StartOver is set, forget all keys: a snapshot follows, up to CaughtUp.
type Changes = *pb.WatchPrefixResponse

// Watch yields a snapshot of the keys with a prefix, and then each change once. Before its first CaughtUp it waits
// in vain for at most Config.Timeout; after that it outlasts any outage. It ends with an error: also when the context
// ends, the client is closed, or the cluster refuses it.
func (c *Client) Watch(ctx context.Context, prefix string) iter.Seq2[Changes, error] {
	return c.watch(ctx, prefix, false)
}

// WatchKey is Watch for one key.
func (c *Client) WatchKey(ctx context.Context, key string) iter.Seq2[Changes, error] {
	return c.watch(ctx, key, true)
}

func (c *Client) watch(ctx context.Context, prefix string, exact bool) iter.Seq2[Changes, error] {
	const silence = 8 * time.Second // a node responds every 5 s
	const forever = 100 * 365 * 24 * time.Hour
	return func(yield func(Changes, error) bool) {
		in := &pb.WatchPrefixRequest{Namespace: c.config.Namespace, Prefix: []byte(prefix), Exact: exact, OrSnapshot: true}
		inSnapshot, end := true, time.Now().Add(c.config.Timeout)
		follow := func(patience time.Duration) *Error {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			left := time.Until(end)
			timer := time.AfterFunc(min(patience, left), cancel)
			stream, err := pb.NewWatchClient(c.conn).WatchPrefix(ctx, in, grpc.WaitForReady(true))
			for ; err == nil; timer.Reset(min(silence, left)) {
				var out Changes
				if out, err = stream.Recv(); err != nil {
					break
				}
				timer.Stop()
				if out.CaughtUp {
					left = forever
				} else if !slices.ContainsFunc(out.Events, func(e *pb.Event) bool { return e.Kind == pb.Event_KIND_SNAPSHOT }) {
					left = time.Until(end) // a node without a majority responds too
				}
				out.CaughtUp = out.CaughtUp && (inSnapshot || out.StartOver) // a node also sets it when a watch resumes
				inSnapshot = (inSnapshot || out.StartOver) && !out.CaughtUp
				if in.Point = out.Point; (out.StartOver || out.CaughtUp || len(out.Events) > 0) && !yield(out, nil) {
					return nil
				}
				end = time.Now().Add(left)
			}
			if !timer.Stop() {
				err = status.Errorf(codes.DeadlineExceeded, "the watch has not caught up within the timeout: see whether each shard has a majority (%v)", err)
			}
			return c.explain(err)
		}
		for attempt := 0; ; attempt++ {
			if failure := follow(2 * time.Second << min(attempt, 2)); failure == nil {
				return
			} else if !c.pause(ctx, failure, attempt, end) {
				failure.Outcome = Refused
				yield(nil, failure)
				return
			}
		}
	}
}
