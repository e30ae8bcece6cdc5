package holdfast

import (
	"database/sql"
	"encoding/json"
	"maps"
	"math"
	"math/big"
	"net"
	"net/netip"
	"net/url"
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

// secret hides its text, even from Equal.
type secret struct{ text string }

func (secret) MarshalText() ([]byte, error) { return []byte("***"), nil }
func (secret) Equal(secret) bool            { return true }

func (s *secret) UnmarshalText(text []byte) error {
	s.text = string(text)
	return nil
}

// redacting clears its field when it is encoded.
type redacting struct{ Password string }

func (r *redacting) MarshalJSON() ([]byte, error) {
	r.Password = ""
	return json.Marshal(*r)
}

// amount keeps a number with decimal places, and writes it without trailing zeros.
type amount struct {
	digits *big.Int
	places int
}

func (a amount) MarshalText() ([]byte, error) {
	text := a.digits.String()
	point := len(text) - a.places
	return []byte(strings.TrimRight(text[:point]+"."+text[point:], "0")), nil
}

func (a *amount) UnmarshalText(text []byte) error {
	whole, fraction, _ := strings.Cut(string(text), ".")
	a.digits, a.places = new(big.Int), len(fraction)
	return a.digits.UnmarshalText([]byte(whole + fraction))
}

// moment has a time that reflection may not read.
type moment struct{ at time.Time }

func (m moment) MarshalText() ([]byte, error)     { return m.at.MarshalText() }
func (m *moment) UnmarshalText(text []byte) error { return m.at.UnmarshalText(text) }

func isCacheable[V any](value V) bool {
	_, err := codec[V]{marshal: json.Marshal, unmarshal: unmarshalWhole}.encode(value)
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
		"the present time":  isCacheable(time.Now()),
		"a fixed zone":      isCacheable(time.Now().In(time.FixedZone("", 4500))),
		"a big integer":     isCacheable(new(big.Int).Lsh(big.NewInt(1), 100)),
		"an address":        isCacheable(map[int]netip.Addr{1: netip.MustParseAddr("10.0.0.1")}),
		"a message":         isCacheable(&pb.Token{ClusterId: "c"}),
		"a set":             isCacheable(numberSet{1: true, 2: true, 3: true, 4: true, 5: true, 6: true, 7: true, 8: true, 9: true}),
		"raw JSON":          isCacheable(json.RawMessage(`{"a": [1, 2]}`)),
		"a hidden time":     isCacheable(map[string]moment{"a": {time.Now()}}),
		"addresses as keys": isCacheable(map[netip.Addr]net.IP{netip.MustParseAddr("fe80::1%eth0"): net.ParseIP("10.0.0.1")}),
		"a URL":             isCacheable(must(url.Parse("https://example.org/a%2Fb?c=d"))),
		"nullable columns":  isCacheable([]sql.NullTime{{}, {Time: time.Now(), Valid: true}}),
		"a computed zero":   isCacheable(new(big.Int).Sub(big.NewInt(1), big.NewInt(1))),
		"a fraction":        isCacheable([]*big.Rat{big.NewRat(1, 3), {}}),
		"a decimal":         isCacheable(amount{big.NewInt(1999), 2}),
		"nil and empty":     isCacheable([][]map[string]int{nil, {}, {nil, {}}}),
		"unused fields":     isCacheable(&row{Next: &row{}}),
		"a nil pointer":     isCacheable[*row](nil),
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
		"a secret":                         isCacheable(struct{ Key secret }{secret{"key"}}),
		"a secret as a key":                isCacheable(map[secret]int{{"key"}: 1}),
		"a field that its encoding clears": isCacheable(redacting{"key"}),
		"a trailing zero":                  isCacheable(amount{big.NewInt(1990), 2}),
		"a float's precision":              isCacheable(big.NewFloat(0.5)),
		"a URL with a password":            isCacheable(must(url.Parse("https://ada:key@example.org"))),
		"an omitted minus zero": isCacheable(struct {
			N float64 `json:",omitempty"`
		}{math.Copysign(0, -1)}),
		"an encoding that panics": isCacheable(struct{ *time.Time }{}),
		"raw JSON with a margin":  isCacheable(json.RawMessage(" 1")),
		"a cycle":                 isCacheable(loop),
	} {
		equal(t, name+" is cached", isCached, false)
	}
}

func TestRawJSONKeepsItsSpelling(t *testing.T) {
	plain := codec[[]json.RawMessage]{marshal: json.Marshal, unmarshal: unmarshalWhole}
	value := []json.RawMessage{[]byte(`{"a": [1.50,  "<b>"]}`), []byte(`{"c": 2}`)}
	equal(t, "the stored JSON", string(must(plain.encode(value))), `[{"a": [1.50,  "<b>"]},{"c": 2}]`)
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
