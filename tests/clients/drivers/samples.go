package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"reflect"
	"strings"
	"sync"
	"time"

	"holdfast.invalid/holdfast"
)

// secret hides its text from reflection and from JSON.
type secret struct{ text string }

func (secret) MarshalJSON() ([]byte, error)       { return []byte(`"***"`), nil }
func (s *secret) UnmarshalJSON(data []byte) error { return json.Unmarshal(data, &s.text) }

type password string

func (password) MarshalText() ([]byte, error) { return []byte("***"), nil }

type empties struct {
	Nil, Empty []int
	Omitted    []int `json:",omitempty"`
	Zero       *int  `json:",omitempty"`
}

// samples are loaders whose outcome a cache could change.
var samples = map[string]func(context.Context, *holdfast.Client, request) (any, error){
	"plain":        returning(func(text string) map[string]string { return map[string]string{text: text} }),
	"secret":       returning(func(text string) secret { return secret{text} }),
	"secret field": returning(func(text string) struct{ Password password } { return struct{ Password password }{password(text)} }),
	"nil":          returning(func(string) *named { return nil }),
	"empty":        returning(func(string) empties { return empties{nil, []int{}, []int{}, new(0)} }),
	"numbers":      returning(func(string) []any { return []any{1, 1.0, int64(1<<53 + 1), uint64(math.MaxUint64), 0x1p60} }),
	"uncacheable":  returning(func(text string) map[string]any { return map[string]any{text: []any{text, 1}} }),
	"large":        returning(func(text string) string { return text + strings.Repeat("x", 1<<20) }),
	"ErrNotFound":  failing(func(string) error { return holdfast.ErrNotFound }),
	"wrapped ErrNotFound": failing(func(text string) error {
		return &fs.PathError{Path: text, Err: holdfast.ErrNotFound}
	}),
	"error": failing(func(text string) error { return &fs.PathError{Path: text, Err: fmt.Errorf("row %s", text)} }),
}

func returning[V any](value func(string) V) func(context.Context, *holdfast.Client, request) (any, error) {
	return sampleCall(func(text string) (V, error) { return value(text), nil })
}

func failing(failure func(string) error) func(context.Context, *holdfast.Client, request) (any, error) {
	return sampleCall(func(text string) (named, error) { return named{}, failure(text) })
}

func sampleCall[V any](uncached func(string) (V, error)) func(context.Context, *holdfast.Client, request) (any, error) {
	var caches sync.Map
	return func(ctx context.Context, c *holdfast.Client, r request) (any, error) {
		cache, err := cacheOf[V](&caches, c, r)
		if err != nil {
			return nil, err
		}
		hasLoaded := false
		value, err := cache.GetOrLoad(ctx, r.Name, func(context.Context) (V, error) {
			hasLoaded = true
			return uncached(r.Text)
		})
		if _, isOfPackage := errors.AsType[*holdfast.Error](err); isOfPackage {
			return nil, err
		}
		wanted, wantedErr := uncached(r.Text)
		isEqual := reflect.DeepEqual(value, wanted) && reflect.DeepEqual(err, wantedErr)
		return object{"is_equal": isEqual, "has_loaded": hasLoaded}, nil
	}
}

var abandonedCaches sync.Map

func abandonedCall(ctx context.Context, c *holdfast.Client, r request) error {
	cache, err := cacheOf[named](&abandonedCaches, c, r)
	if err != nil {
		return err
	}
	ctx, hangUp := context.WithCancel(ctx)
	defer hangUp()
	time.AfterFunc(milliseconds(r.After_ms), hangUp)
	_, err = cache.GetOrLoad(ctx, r.Name, func(ctx context.Context) (named, error) {
		<-ctx.Done()
		return named{}, ctx.Err()
	})
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}
