package holdfast

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"reflect"
	"time"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	defaultAbsentTTL   = 5 * time.Second
	defaultBypassLoads = 32
	maxTTL             = 10 * 365 * 24 * time.Hour
	maxValueBytes      = 1 << 20
)

var (
	// ErrNotFound is what a loader returns if the database has nothing for its key. GetOrLoad caches it if it is not
	// wrapped and comes with the zero value, because that is all that a hit can return.
	ErrNotFound = errors.New("holdfast: not found")
	// ErrInvalidationPending means that the cluster has not confirmed an invalidation. The client retries it, and bypasses
	// the key until it has succeeded. Meanwhile, other processes may still read the old value.
	ErrInvalidationPending = errors.New("holdfast: the invalidation is pending")
)

// CacheConfig describes a Cache. Prefix and TTL are required.
type CacheConfig struct {
	// Prefix comes before each key, such as "user/". Nothing else may be stored under it.
	Prefix string
	// TTL is how long a value is cached.
	TTL time.Duration
	// Jitter shortens the TTL of loaded values by up to this share, so that they do not expire together. Default: 0.1.
	Jitter *float64
	// AbsentTTL is how long ErrNotFound is cached, or negative for not at all. Default: 5 s, but at most TTL.
	AbsentTTL time.Duration
	// MaxStaleness lets hits come from Config.NearCache, which must cover Prefix. Default: every hit is linearizable.
	MaxStaleness time.Duration
	// WriteBehind says that a write-behind job stores the prefix. Set and Remove then change the database, and reads fail
	// during an outage, because the database may lack writes.
	WriteBehind bool
	// MaxBypassLoads limits the concurrent loads whose values cannot be cached, as during an outage. Default: 32.
	MaxBypassLoads int
	// Marshal and Unmarshal get a pointer to a value. Default: encoding/json, which the other languages read too.
	// With that, a value is cached only if it comes back equal, and a stored value that lacks a field without omitempty
	// or omitzero counts as missing. Functions of your own are trusted to check that.
	Marshal   func(any) ([]byte, error)
	Unmarshal func([]byte, any) error
}

// Cache keeps values of a database in the cluster. Over all processes and languages, only one caller loads a missing
// key, and an invalidation always wins over a running load. During an outage, callers load without the cache.
//
// Create one for each prefix, and share it among all goroutines.
type Cache[V any] struct {
	*cacheCore
	codec *codec[V]
}

// NewCache checks the configuration, and does not wait for the cluster.
func NewCache[V any](client *Client, config CacheConfig) (*Cache[V], error) {
	config.AbsentTTL = cmp.Or(config.AbsentTTL, min(defaultAbsentTTL, config.TTL))
	config.MaxBypassLoads = cmp.Or(config.MaxBypassLoads, defaultBypassLoads)
	usesJSON := config.Marshal == nil && config.Unmarshal == nil
	if usesJSON {
		config.Marshal, config.Unmarshal = json.Marshal, unmarshalWhole
	}
	if failure := config.check(client); failure != nil {
		return nil, failure
	}
	return &Cache[V]{newCacheCore(client, config), &codec[V]{config.Marshal, config.Unmarshal, !usesJSON}}, nil
}

func (config CacheConfig) check(client *Client) *Error {
	isTTL := func(ttl time.Duration) bool { return ttl >= 10*time.Millisecond && ttl <= maxTTL }
	switch {
	case config.Prefix == "":
		return invalid(`Prefix is required, such as "user/"`)
	case !isTTL(config.TTL):
		return invalid("TTL is %v, but must be from 10ms to 10 years", config.TTL)
	case config.AbsentTTL > 0 && !isTTL(config.AbsentTTL):
		return invalid("AbsentTTL is %v, but must be from 10ms to 10 years, or negative", config.AbsentTTL)
	case config.Jitter != nil && !(*config.Jitter >= 0 && *config.Jitter < 1):
		return invalid("Jitter is %v, but must be a share of the TTL, from 0 to below 1", *config.Jitter)
	case config.MaxStaleness != 0 && !Bounded(config.MaxStaleness).hasValidBound():
		return invalid("MaxStaleness is %v, but must be from 1ms to 1h", config.MaxStaleness)
	case config.MaxStaleness != 0 && client.near.watchOf(config.Prefix) == nil:
		return invalid("MaxStaleness needs a near cache: add %q to Config.NearCache.Prefixes", config.Prefix)
	case config.MaxBypassLoads < 0:
		return invalid("MaxBypassLoads is %d, but must be at least 1", config.MaxBypassLoads)
	case config.Marshal == nil || config.Unmarshal == nil:
		return invalid("Marshal and Unmarshal must be set together")
	}
	return nil
}

// GetOrLoad returns the cached value, or calls load and returns its value and its error as they are. All other callers
// get a copy of their own. A stored value that cannot be decoded counts as missing. A loaded one that would not come
// back equal is not cached, with a warning. Of the errors, only a plain ErrNotFound is cached.
//
// The loader runs in the caller's goroutine. It must read what is committed now: from the primary, and not inside a
// transaction that is already open.
func (c *Cache[V]) GetOrLoad(ctx context.Context, key string, load func(context.Context) (V, error)) (V, error) {
	var value V
	stored, failure := storedKey(c.config.Prefix, key)
	if failure != nil {
		return value, failure
	}
	l := &lookup{key: stored}
	l.decode = func(data []byte) error {
		decoded, err := c.codec.decode(data)
		if err == nil {
			value = decoded
		}
		return err
	}
	l.load = func(ctx context.Context) (data []byte, err error) {
		value, err = load(ctx)
		data, l.isUncacheable = c.share(stored, value, err)
		return data, err
	}
	err := c.getOrLoad(ctx, l)
	return value, err
}

// share encodes what a loader has returned, unless other callers could not get the same.
func (c *Cache[V]) share(key string, value V, loadErr error) (data []byte, isUncacheable bool) {
	if loadErr != nil {
		hasValue := !reflect.ValueOf(&value).Elem().IsZero()
		if errors.Is(loadErr, ErrNotFound) && (loadErr != ErrNotFound || hasValue) && c.config.AbsentTTL > 0 {
			c.absenceWarning.Do(func() {
				c.log("a missing row is not cached: return ErrNotFound itself with the zero value, and wrap it after GetOrLoad",
					key, "a hit could not return the same")
			})
		}
		return nil, hasValue
	}
	data, err := c.codec.encode(value)
	if err != nil {
		c.valueWarning.Do(func() { c.log("a loaded value is not cached: "+valueRemedy, key, err) })
		return nil, true
	}
	return data, false
}

// Invalidate deletes a cached value. Call it after the change of the database is committed. It waits up to Config.Timeout,
// which covers a leader election, and then returns ErrInvalidationPending. It goes ahead even if the context has ended,
// but then waits only for Config.OutageTimeout.
func (c *Cache[V]) Invalidate(ctx context.Context, key string) error {
	stored, failure := storedKey(c.config.Prefix, key)
	if failure != nil {
		return failure
	}
	return c.invalidate(ctx, invalidation{prefix: c.config.Prefix, key: stored})
}

// InvalidateAll is Invalidate for all keys of the cache.
func (c *Cache[V]) InvalidateAll(ctx context.Context) error {
	return c.invalidate(ctx, invalidation{prefix: c.config.Prefix})
}

// Set writes a value that write-behind stores in the database. It needs WriteBehind. Without that, change the database
// and call Invalidate, because two writers could reach the database and the cache in different orders. A value
// that would not come back equal is refused.
func (c *Cache[V]) Set(ctx context.Context, key string, value V) error {
	data, err := c.codec.encode(value)
	if err != nil {
		return invalid("the value of %s is not written, because %v: %s", c.logged(c.config.Prefix+key), err, valueRemedy)
	}
	if isReserved(data) {
		data = append([]byte(escapedPrefix), data...)
	}
	k := newKeyCall(c.config.Prefix + key)
	k.operation.Kind = &pb.Operation_Put{Put: &pb.Put{Value: data, TtlMs: uint64(c.config.TTL.Milliseconds())}}
	return c.writeBehind(ctx, k)
}

// Remove deletes a value, and lets write-behind delete its row. It needs WriteBehind.
func (c *Cache[V]) Remove(ctx context.Context, key string) error {
	return c.writeBehind(ctx, newDeleteCall(c.config.Prefix+key, &pb.Delete{Removes: true}))
}
