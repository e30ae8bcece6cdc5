package holdfast

import (
	"encoding"
	"encoding/json"
	"reflect"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
)

var timeType = reflect.TypeFor[time.Time]()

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
	case kind.ConvertibleTo(timeType):
		return isSameTime(a.Convert(timeType).Interface().(time.Time), b.Convert(timeType).Interface().(time.Time)), true
	case isMessage(a):
		return proto.Equal(a.Interface().(proto.Message), b.Interface().(proto.Message)), true
	case kind == reflect.TypeFor[json.RawMessage](): // encoding/json removes its white space, and turns nil into null.
		return a.IsNil() == b.IsNil() && isSameJSON(a, b), true
	case isOpaque(kind):
		return isSameJSON(a, b) && isSameAmount(pointerToCopy(a), pointerToCopy(b)), true
	}
	return false, false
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

// isSameAmount asks the method Cmp, if the type has one as big.Float does.
func isSameAmount(a, b reflect.Value) bool {
	method := a.MethodByName("Cmp")
	for _, other := range []reflect.Value{b, b.Elem()} {
		if method.IsValid() && method.Type() == reflect.FuncOf([]reflect.Type{other.Type()}, []reflect.Type{reflect.TypeFor[int]()}, false) {
			return method.Call([]reflect.Value{other})[0].Int() == 0
		}
	}
	return true
}

// pointerToCopy returns something that has all methods of the type.
func pointerToCopy(value reflect.Value) reflect.Value {
	pointer := reflect.New(value.Type())
	pointer.Elem().Set(value)
	return pointer
}

// isSameTime ignores the monotonic clock, and accepts another zone that behaves the same from then on.
func isSameTime(a, b time.Time) bool {
	name, offset := a.Zone()
	otherName, otherOffset := b.Zone()
	_, changesAt := a.ZoneBounds()
	_, otherChangesAt := b.ZoneBounds()
	return a.Equal(b) && offset == otherOffset && (name == "" || name == otherName) && changesAt.Equal(otherChangesAt)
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
		data, _ := json.Marshal(pointerToCopy(value).Interface())
		return string(data)
	}
	return encode(a) == encode(b)
}
