package holdfast

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const marked = "MARKED"

// citing fails with its contents in the message.
type citing string

func (c citing) MarshalText() ([]byte, error)   { return nil, errors.New(string(c)) }
func (*citing) UnmarshalText(text []byte) error { return errors.New(string(text)) }

type markedRow struct {
	Text  *citing                     `json:",omitempty"`
	Parts map[string]struct{ ID int } `json:",omitempty"`
}

func loadCiting(context.Context) (markedRow, error) { return markedRow{Text: new(citing(marked))}, nil }

// startMarkedMiss returns a read and its Load.
func (f *fakeCluster) startMarkedMiss(cache *Cache[markedRow]) (pending, *received) {
	read := start(func() (markedRow, error) { return cache.GetOrLoad(f.t.Context(), marked, loadCiting) })
	f.next().answer(&pb.Answers{}, &pb.Result{})
	return read, f.next()
}

type failingCall func(*fakeCluster, *Cache[markedRow]) error

func readOfStored(value string) failingCall {
	return func(cluster *fakeCluster, cache *Cache[markedRow]) error {
		read, load := cluster.startMarkedMiss(cache)
		load.reply(&pb.LoadResponse{State: pb.LoadResponse_STATE_VALUE, Value: []byte(value)})
		cluster.next().reply(&pb.LoadResponse{State: pb.LoadResponse_STATE_ABSENT})
		return <-read
	}
}

func TestNoLogAndNoErrorOfACacheHasAKeyOrAValue(t *testing.T) {
	denial := &pb.Error{Reason: pb.Reason_REASON_PERMISSION_DENIED, Message: "the user's device 'MARKED' may not use b\"it's MARKED"}
	for name, fail := range map[string]failingCall{
		"a map's key":      readOfStored(`{"Parts": {"MARKED": {}}}`),
		"a decoder's text": readOfStored(`{"Text": "MARKED"}`),
		"a database's text, and an encoder's": func(cluster *fakeCluster, cache *Cache[markedRow]) error {
			read, load := cluster.startMarkedMiss(cache)
			load.reply(&pb.LoadResponse{State: pb.LoadResponse_STATE_LOAD, Reason: "refused: (id)=(MARKED)"})
			return <-read
		},
		"a refused load": func(cluster *fakeCluster, cache *Cache[markedRow]) error {
			read, load := cluster.startMarkedMiss(cache)
			load.fail(denial)
			return <-read
		},
		"a mirror": func(cluster *fakeCluster, cache *Cache[markedRow]) error {
			read, load := cluster.startMarkedMiss(cache)
			load.reply(&pb.LoadResponse{State: pb.LoadResponse_STATE_LOAD, Header: &pb.Header{Level: pb.Level_LEVEL_ANY}})
			return <-read
		},
		"a refused invalidation": func(cluster *fakeCluster, cache *Cache[markedRow]) error {
			invalidation := start(func() (any, error) { return nil, cache.Invalidate(cluster.t.Context(), marked) })
			cluster.next().answer(&pb.Answers{}, &pb.Result{Error: denial})
			return <-invalidation
		},
		"a write": func(cluster *fakeCluster, cache *Cache[markedRow]) error {
			return cache.Set(cluster.t.Context(), marked, must(loadCiting(cluster.t.Context())))
		},
	} {
		inCluster(t, func(t *testing.T, cluster *fakeCluster) {
			log := &strings.Builder{}
			cluster.config.Logger = slog.New(slog.NewTextHandler(log, nil))
			cache := must(NewCache[markedRow](cluster.connect(1), CacheConfig{Prefix: "a/", TTL: time.Minute, WriteBehind: true}))
			if err := fail(cluster, cache); err != nil && err != ErrNotFound {
				fmt.Fprint(log, err)
			}
			if log.Len() == 0 || strings.Contains(log.String(), marked) {
				t.Errorf("%s is reported as %q", name, log)
			}
		})
	}
}

func TestAKeyIsLoggedAsInPython(t *testing.T) {
	equal(t, "a key", loggedKey("user/", "user/17"), "user/#27a51f82")
	equal(t, "an odd prefix", loggedKey("é\n\xff\"", "k"), `é\n\xff"#8254c329`)
	equal(t, "a condition", conditionPath("labels/owner=ada"), "labels/owner")
}
