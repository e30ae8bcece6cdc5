package holdfast

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

const valueRemedy = "use a type that survives JSON, with exported and concretely typed fields and times in UTC, or set" +
	" Marshal and Unmarshal"

// codec turns the values of a Cache into bytes and back. Its errors have nothing of a value.
type codec[V any] struct {
	marshal   func(any) ([]byte, error)
	unmarshal func([]byte, any) error
	isTrusted bool // It is the user's own.
}

func (c codec[V]) decode(data []byte) (decoded V, err error) {
	defer recoverAsError(&err)
	if err := c.unmarshal(slices.Clone(data), &decoded); err != nil {
		return decoded, errors.New(codecErrorText(err))
	}
	return decoded, nil
}

// encode fails unless a hit would return the same value.
func (c codec[V]) encode(value V) (data []byte, err error) {
	defer recoverAsError(&err)
	data, err = c.marshal(new(value)) // It gets a copy, because a MarshalJSON may clear fields of its receiver.
	if err != nil {
		return nil, fmt.Errorf("it cannot be encoded: %s", codecErrorText(err))
	}
	respelled, err := c.check(value, data)
	if err == nil && respelled != nil {
		// encoding/json compacts and escapes a json.RawMessage when it writes it, but reads it as it is.
		data = []byte(strings.NewReplacer(respelled...).Replace(string(data)))
		if respelled, err = c.check(value, data); respelled != nil {
			err = errors.New("a json.RawMessage would come back changed")
		}
	}
	return data, err
}

// check decodes a value again. See comparison.respelled for its result.
func (c codec[V]) check(value V, data []byte) (respelled []string, _ error) {
	decoded, err := c.decode(data)
	if err != nil {
		return nil, fmt.Errorf("it cannot be decoded again: %w", err)
	}
	if c.isTrusted {
		return nil, nil
	}
	path, isChanged, respelled := findChange(&value, &decoded)
	if isChanged {
		return nil, fmt.Errorf("value%s would come back changed", path)
	}
	return respelled, nil
}

// recoverAsError keeps a method that only the cache calls, such as MarshalJSON, from ending the program.
func recoverAsError(err *error) {
	if cause := recover(); cause != nil {
		*err = fmt.Errorf("its marshalling has panicked with a %T", cause)
	}
}
