package holdfast

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"sync"
)

// The calls on many keys go window by window. Each key is an operation of its own, and they share frames.
const (
	maxWindowKeys  = 1000
	maxWindowBytes = 2 << 20
	// firstWindowKeys is for reads, whose size is not known beforehand.
	firstWindowKeys = 256
)

// GetMany reads any number of keys, each at its own moment. It returns an item or nil for each, or fails as a whole.
func (c *Client) GetMany(ctx context.Context, keys []string, level ...Level) ([]*Item, error) {
	_, hasDeadline := ctx.Deadline()
	var items []*Item
	for limit := firstWindowKeys; len(items) < len(keys); {
		window := keys[len(items):min(len(items)+limit, len(keys))]
		found := make([]*Item, len(window))
		err := cmp.Or(inParallel(len(window), func(i int) (err error) {
			found[i], err = c.Get(ctx, window[i], level...)
			return err
		})...)
		limit = fittingKeys(found)
		// Config.Timeout is for a window of the usual size, so one that has proved too large is read again in parts.
		isTooLarge := limit < len(window) && !hasDeadline && errors.Is(err, context.DeadlineExceeded)
		if err == nil {
			items = append(items, found...)
		} else if !isTooLarge {
			return nil, err
		}
	}
	return items, nil
}

// fittingKeys returns how many values like these fit a window.
func fittingKeys(items []*Item) int {
	count, size := 0, 0
	for _, item := range items {
		if item != nil {
			count++
			size += len(item.Value)
		}
	}
	if size == 0 {
		return maxWindowKeys
	}
	return min(max(count*maxWindowBytes/size, 1), maxWindowKeys)
}

// PutMany writes any number of keys, not atomically. After an error with the outcome Unknown, some may be stored.
func (c *Client) PutMany(ctx context.Context, values map[string][]byte, ttl ...TTL) error {
	options := putOptions(ttl)
	hasEffect := false
	for window := range putWindows(values) {
		failures := inParallel(len(window), func(i int) error {
			_, err := c.Put(ctx, window[i], values[window[i]], options...)
			return err
		})
		var first *Error
		for _, err := range failures {
			failure, hasFailed := errors.AsType[*Error](err)
			hasEffect = hasEffect || !hasFailed || failure.Outcome != Refused
			first = cmp.Or(first, failure)
		}
		if first != nil && hasEffect {
			return first.withOutcome(Unknown)
		}
		if first != nil {
			return first
		}
	}
	return nil
}

// putWindows yields the keys of one window after another.
func putWindows(values map[string][]byte) iter.Seq[[]string] {
	return func(yield func([]string) bool) {
		var window []string
		size := 0
		for key, value := range values {
			window = append(window, key)
			size += len(key) + len(value)
			if len(window) == maxWindowKeys || size >= maxWindowBytes {
				if !yield(window) {
					return
				}
				window = nil
				size = 0
			}
		}
		if window != nil {
			yield(window)
		}
	}
}

// inParallel runs so many tasks at once, and returns the error of each.
func inParallel(count int, task func(i int) error) []error {
	failures := make([]error, count)
	var tasks sync.WaitGroup
	for i := range count {
		tasks.Go(func() { failures[i] = task(i) })
	}
	tasks.Wait()
	return failures
}
