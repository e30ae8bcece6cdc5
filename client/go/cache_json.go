package holdfast

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"strings"
)

// errLacking names no field, because JSON does not tell a field from the key of a map.
var errLacking = errors.New("the JSON lacks a field or a digit that the type requires")

// unmarshalWhole is json.Unmarshal, but fails if the JSON lacks something that the value has. encoding/json would
// leave a missing field or a null at zero, and round a number.
func unmarshalWhole(data []byte, value any) error {
	if err := json.Unmarshal(data, value); err != nil {
		return err
	}
	written, err := json.Marshal(value)
	if err != nil || bytes.Equal(written, data) {
		return err
	}
	if isLacking(parseJSON(written), parseJSON(data)) {
		return errLacking
	}
	return nil
}

// parseJSON takes valid JSON, and keeps the digits of its numbers.
func parseJSON(data []byte) (tree any) {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	_ = decoder.Decode(&tree)
	return tree
}

// isLacking reports whether the reader's JSON has a part that the stored JSON does not back. Strings are not compared,
// because each language has its own spelling of times and decimals.
func isLacking(wanted, stored any) bool {
	switch wanted := wanted.(type) {
	case map[string]any:
		fields, isObject := stored.(map[string]any)
		for name, field := range wanted {
			if found, exists := findField(fields, name); !exists || isLacking(field, found) {
				return true
			}
		}
		return !isObject
	case []any:
		items, isArray := stored.([]any)
		return !isArray || len(items) != len(wanted) || isLackingItem(wanted, items)
	case json.Number:
		if number, isNumber := stored.(json.Number); isNumber {
			return !isSameNumber(wanted, number)
		}
	}
	return wanted != nil && stored == nil
}

// isLackingItem allows for a set, which may write its items in another order each time.
func isLackingItem(wanted, stored []any) bool {
	var texts map[string]bool
	for i, item := range wanted {
		if !isLacking(item, stored[i]) {
			continue
		}
		if texts == nil {
			texts = map[string]bool{}
			for _, other := range stored {
				texts[fmt.Sprintf("%#v", other)] = true
			}
		}
		if !texts[fmt.Sprintf("%#v", item)] {
			return true
		}
	}
	return false
}

// findField ignores case if it must, as encoding/json does.
func findField(fields map[string]any, name string) (_ any, exists bool) {
	if field, exists := fields[name]; exists {
		return field, true
	}
	for other, field := range fields {
		if strings.EqualFold(other, name) {
			return field, true
		}
	}
	return nil, false
}

func isSameNumber(a, b json.Number) bool {
	if a == b {
		return true
	}
	x, isX := new(big.Rat).SetString(a.String())
	y, isY := new(big.Rat).SetString(b.String())
	return isX && isY && x.Cmp(y) == 0
}
