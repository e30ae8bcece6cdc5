package holdfast

import (
	"encoding/json"
	"math"
	"math/big"
	"reflect"
	"slices"
	"time"
	"unsafe"

	"google.golang.org/protobuf/proto"
)

// comparison finds out whether a value has survived its encoding. It looks at all fields, and calls none of the type's
// methods, because MarshalJSON or Equal may hide what is lost. Unlike reflect.DeepEqual, it says where the values
// differ, and does not mind how a time or a big number is represented.
type comparison struct {
	seen map[visit]bool // ends a cycle
	// respelled has pairs of what a json.RawMessage has become and what it was. They do not count as changes.
	respelled []string
}

type visit struct {
	a, b   unsafe.Pointer
	length int
	kind   reflect.Type
}

// findChange returns the path of a part that differs. The path has no contents, which may be secret.
func findChange[V any](value, decoded *V) (path string, isChanged bool, respelled []string) {
	c := &comparison{seen: map[visit]bool{}}
	path, isChanged = c.compare(reflect.ValueOf(value).Elem(), reflect.ValueOf(decoded).Elem())
	return path, isChanged, c.respelled
}

func (c *comparison) compare(a, b reflect.Value) (path string, isChanged bool) {
	if !a.IsValid() || !b.IsValid() || a.Type() != b.Type() {
		return "", a.IsValid() || b.IsValid()
	}
	if isSame, isKnown := c.compareKnownType(a, b); isKnown {
		return "", !isSame
	}
	switch a.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Map:
		return c.compareReferences(a, b)
	case reflect.Interface:
		return c.compare(a.Elem(), b.Elem())
	case reflect.Struct:
		return c.compareFields(addressable(a), addressable(b))
	case reflect.Array:
		return c.compareItems(a, b)
	case reflect.Func:
		return "", !a.IsNil() || !b.IsNil()
	case reflect.Float32, reflect.Float64: // With ==, -0 would be 0.
		return "", math.Float64bits(a.Float()) != math.Float64bits(b.Float())
	}
	return "", !a.Equal(b)
}

func (c *comparison) compareReferences(a, b reflect.Value) (path string, isChanged bool) {
	if a.IsNil() || b.IsNil() {
		return "", a.IsNil() != b.IsNil()
	}
	pair := visit{a: a.UnsafePointer(), b: b.UnsafePointer(), kind: a.Type()}
	if a.Kind() != reflect.Pointer {
		if pair.length = a.Len(); pair.length != b.Len() {
			return "", true
		}
	}
	if pair.a == pair.b || c.seen[pair] {
		return "", false
	}
	c.seen[pair] = true
	if a.Kind() == reflect.Pointer {
		return c.compare(a.Elem(), b.Elem())
	}
	return c.compareItems(a, b)
}

func (c *comparison) compareFields(a, b reflect.Value) (path string, isChanged bool) {
	for i := range a.NumField() {
		if path, isChanged = c.compare(readable(a.Field(i)), readable(b.Field(i))); isChanged {
			return "." + a.Type().Field(i).Name + path, true
		}
	}
	return "", false
}

// compareItems looks up a map's keys as the caller would, so they must come back identical.
func (c *comparison) compareItems(a, b reflect.Value) (path string, isChanged bool) {
	for index, item := range a.Seq2() {
		var other reflect.Value
		if a.Kind() == reflect.Map {
			other = b.MapIndex(index)
		} else {
			other = b.Index(int(index.Int()))
		}
		if path, isChanged = c.compare(item, other); isChanged {
			return "[]" + path, true
		}
	}
	return "", false
}

func (c *comparison) compareKnownType(a, b reflect.Value) (isSame, isKnown bool) {
	if x, y, ok := convertBoth[time.Time](a, b); ok {
		return isSameTime(*x, *y), true
	}
	if x, y, ok := convertBoth[big.Int](a, b); ok {
		return x.Cmp(y) == 0, true
	}
	if x, y, ok := convertBoth[big.Rat](a, b); ok {
		return x.Cmp(y) == 0, true
	}
	if isMessage(a) {
		return proto.Equal(a.Interface().(proto.Message), b.Interface().(proto.Message)), true
	}
	if a.Type() == reflect.TypeFor[json.RawMessage]() && a.Len() > 0 && b.Len() > 0 {
		if was, is := string(a.Bytes()), string(b.Bytes()); was != is {
			c.respelled = append(c.respelled, is, was)
		}
		return true, true
	}
	return false, false
}

// convertBoth accepts the struct T, and the types that are defined as T.
func convertBoth[T any](a, b reflect.Value) (x, y *T, ok bool) {
	kind := reflect.TypeFor[T]()
	if a.Kind() != reflect.Struct || !a.Type().ConvertibleTo(kind) {
		return nil, nil, false
	}
	return new(a.Convert(kind).Interface().(T)), new(b.Convert(kind).Interface().(T)), true
}

func addressable(value reflect.Value) reflect.Value {
	if value.CanAddr() {
		return value
	}
	copied := reflect.New(value.Type()).Elem()
	copied.Set(value)
	return copied
}

// readable lifts the restrictions of reflect from a field that is not exported.
func readable(field reflect.Value) reflect.Value {
	if field.CanInterface() {
		return field
	}
	return reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem()
}

// isMessage excludes a struct that only embeds a message.
func isMessage(value reflect.Value) bool {
	if value.Kind() != reflect.Pointer || value.IsNil() {
		return false
	}
	_, hasMethods := value.Interface().(proto.Message)
	return hasMethods && !hasEmbeddedField(value.Type().Elem())
}

func hasEmbeddedField(kind reflect.Type) bool {
	return kind.Kind() == reflect.Struct && slices.ContainsFunc(slices.Collect(kind.Fields()), func(field reflect.StructField) bool {
		return field.Anonymous
	})
}

// isSameTime ignores the monotonic clock, and accepts another zone that behaves the same from then on.
func isSameTime(a, b time.Time) bool {
	name, offset := a.Zone()
	otherName, otherOffset := b.Zone()
	_, changesAt := a.ZoneBounds()
	_, otherChangesAt := b.ZoneBounds()
	return a.Equal(b) && offset == otherOffset && (name == "" || name == otherName) && changesAt.Equal(otherChangesAt)
}
