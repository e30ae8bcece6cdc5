package holdfast

import (
	"encoding/json"
	"maps"
	"math/big"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// numberSet writes its items in a random order.
type numberSet map[int]bool

func (s numberSet) MarshalJSON() ([]byte, error) { return json.Marshal(slices.Collect(maps.Keys(s))) }

func (s *numberSet) UnmarshalJSON(data []byte) error {
	var numbers []int
	err := json.Unmarshal(data, &numbers)
	*s = numberSet{}
	for _, number := range numbers {
		(*s)[number] = true
	}
	return err
}

func isCacheable[V any](value V) bool {
	config := CacheConfig{Marshal: json.Marshal, Unmarshal: unmarshalWhole}
	_, err := (&Cache[V]{&cacheCore{config: config}, true}).encodeExactly(value)
	return err == nil
}

func TestOnlyAValueThatSurvivesJSONIsCached(t *testing.T) {
	type row struct {
		Hash  string   `json:"-"`
		Tags  []string `json:",omitempty"`
		Next  *row
		count int
	}
	loop := &row{}
	loop.Next = loop
	for name, isCached := range map[string]bool{
		"the present time": isCacheable(time.Now()),
		"a fixed zone":     isCacheable(time.Now().In(time.FixedZone("", 4500))),
		"a big integer":    isCacheable(new(big.Int).Lsh(big.NewInt(1), 100)),
		"an address":       isCacheable(map[int]netip.Addr{1: netip.MustParseAddr("10.0.0.1")}),
		"a message":        isCacheable(&pb.Token{ClusterId: "c"}),
		"a set":            isCacheable(numberSet{1: true, 2: true, 3: true, 4: true, 5: true, 6: true, 7: true, 8: true, 9: true}),
		"raw JSON":         isCacheable(json.RawMessage(`{"a": [1, 2]}`)),
		"unused fields":    isCacheable(&row{Next: &row{}}),
		"a nil pointer":    isCacheable[*row](nil),
	} {
		equal(t, name+" is cached", isCached, true)
	}
	for name, isCached := range map[string]bool{
		"an ignored field":     isCacheable(row{Hash: "secret"}),
		"an unexported field":  isCacheable([]row{{count: 1}}),
		"an omitted slice":     isCacheable(row{Tags: []string{}}),
		"an integer in an any": isCacheable(map[string]any{"n": 1}),
		"text that is damaged": isCacheable("\xff"),
		"summer time":          isCacheable(time.Now().In(must(time.LoadLocation("Australia/Lord_Howe")))),
		"a rounded float":      isCacheable(big.NewFloat(0.1)),
		"a field beside a message": isCacheable(&struct {
			*pb.Key
			owner string
		}{&pb.Key{}, "ada"}),
		"a cycle": isCacheable(loop),
	} {
		equal(t, name+" is cached", isCached, false)
	}
}

func TestStoredJSONMustHaveAllThatTheTypeRequires(t *testing.T) {
	type row struct {
		Count int
		Share float64
		Parts []struct{ ID int }
		Note  string `json:",omitempty"`
	}
	for stored, isHit := range map[string]bool{
		`{"count": 1, "share": 0.50, "parts": null, "later": 1}`: true,
		`{"Share": 0.5, "Parts": []}`:                            false,
		`{"Count": null, "Share": 0.5, "Parts": []}`:             false,
		`{"Count": 1, "Share": 9007199254740993, "Parts": []}`:   false,
		`{"Count": 1, "Share": 0.5, "Parts": [{"ID": 1}, {}]}`:   false,
		`null`: false,
	} {
		equal(t, stored, unmarshalWhole([]byte(stored), &row{}) == nil, isHit)
	}
}

func TestAKeyThatLooksShortenedIsNotTakenForTheLongOne(t *testing.T) {
	long, _ := storedKey("a/", strings.Repeat("k", 2000))
	other, _ := storedKey("a/", strings.TrimPrefix(long, "a/"))
	equal(t, "they are the same", other == long, false)
	equal(t, "the length", len(other), maxKeyBytes)
}
