package holdfast

import (
	"encoding"
	"encoding/json"
	"reflect"
	"time"

	"google.golang.org/protobuf/proto"
)

// comparison finds out whether a value has survived its encoding. Unlike reflect.DeepEqual, it says where they differ,
// and does not mind how a time or a library's number is represented.
type comparison struct {
	seen map[[2]any]bool // the addresses and types of the enclosing pointers, which end a cycle
}

// findChange returns the path of a part that differs. It has no contents, which may be secret.
func findChange[V any](value, decoded *V) (path string, isChanged bool) {
	return comparison{map[[2]any]bool{}}.compare(reflect.ValueOf(value).Elem(), reflect.ValueOf(decoded).Elem())
}

func (c comparison) compare(a, b reflect.Value) (path string, isChanged bool) {
	if !a.IsValid() || !b.IsValid() || a.Type() != b.Type() {
		return "", a.IsValid() || b.IsValid()
	}
	if isSame, isKnown := compareKnownType(a, b); isKnown {
		return "", !isSame
	}
	switch a.Kind() {
	case reflect.Pointer:
		pointer := [2]any{a.UnsafePointer(), a.Type()}
		if !a.IsNil() && !b.IsNil() && c.seen[pointer] {
			return "", false
		}
		c.seen[pointer] = true
		defer delete(c.seen, pointer)
		return c.compare(a.Elem(), b.Elem())
	case reflect.Interface:
		return c.compare(a.Elem(), b.Elem())
	case reflect.Struct:
		return c.compareFields(a, b)
	case reflect.Slice, reflect.Map:
		if a.IsNil() != b.IsNil() || a.Len() != b.Len() {
			return "", true
		}
		return c.compareItems(a, b)
	case reflect.Array:
		return c.compareItems(a, b)
	case reflect.Func:
		return "", !a.IsNil() || !b.IsNil()
	}
	return "", !a.Equal(b)
}

func (c comparison) compareFields(a, b reflect.Value) (path string, isChanged bool) {
	for i := range a.NumField() {
		if path, isChanged = c.compare(a.Field(i), b.Field(i)); isChanged {
			return "." + a.Type().Field(i).Name + path, true
		}
	}
	return "", false
}

func (c comparison) compareItems(a, b reflect.Value) (path string, isChanged bool) {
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

func compareKnownType(a, b reflect.Value) (isSame, isKnown bool) {
	if !a.CanInterface() {
		return false, false
	}
	switch kind := a.Type(); {
	case kind == reflect.TypeFor[time.Time]():
		return isSameTime(a.Interface().(time.Time), b.Interface().(time.Time)), true
	case kind.Kind() == reflect.Pointer && kind.Implements(reflect.TypeFor[proto.Message]()):
		return proto.Equal(a.Interface().(proto.Message), b.Interface().(proto.Message)), true
	case kind == reflect.TypeFor[json.RawMessage](): // encoding/json removes its white space, and turns nil into null.
		return a.IsNil() == b.IsNil() && isSameJSON(a, b), true
	case isOpaque(kind):
		return isSameJSON(a, b), true
	}
	return false, false
}

// isSameTime accepts an offset in place of a zone only if that offset never changes again.
func isSameTime(a, b time.Time) bool {
	_, offset := a.Zone()
	_, otherOffset := b.Zone()
	_, changesAt := a.ZoneBounds()
	return a.Equal(b) && offset == otherOffset && (changesAt.IsZero() || a.Location() == b.Location())
}

// isOpaque reports whether a struct shows its contents only by encoding them, as big.Int and netip.Addr do.
func isOpaque(kind reflect.Type) bool {
	if kind.Kind() != reflect.Struct {
		return false
	}
	for field := range kind.Fields() {
		if field.IsExported() || field.Anonymous {
			return false
		}
	}
	methods := reflect.PointerTo(kind)
	return methods.Implements(reflect.TypeFor[json.Marshaler]()) && methods.Implements(reflect.TypeFor[json.Unmarshaler]()) ||
		methods.Implements(reflect.TypeFor[encoding.TextMarshaler]()) && methods.Implements(reflect.TypeFor[encoding.TextUnmarshaler]())
}

func isSameJSON(a, b reflect.Value) bool {
	encode := func(value reflect.Value) string {
		addressable := reflect.New(value.Type())
		addressable.Elem().Set(value)
		data, _ := json.Marshal(addressable.Interface())
		return string(data)
	}
	return encode(a) == encode(b)
}
