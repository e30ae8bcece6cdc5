package main

// Protobuf messages by field numbers, so that neither system needs generated stubs.

import (
	"bytes"

	"google.golang.org/protobuf/encoding/protowire"
)

// part is a field of bytes, or a nested message of the given fields.
func part(tag protowire.Number, content ...[]byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, tag, protowire.BytesType), join(content...))
}

func number(tag protowire.Number, value uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(nil, tag, protowire.VarintType), value)
}

func join(fields ...[]byte) []byte { return bytes.Join(fields, nil) }

// field follows field numbers through nested messages. A number is returned as it is encoded. Nil: absent.
func field(message []byte, path ...protowire.Number) []byte {
	for len(path) > 0 {
		tag, kind, head := protowire.ConsumeTag(message)
		if head < 0 {
			return nil
		}
		size := protowire.ConsumeFieldValue(tag, kind, message[head:])
		if size < 0 {
			return nil
		}
		if tag != path[0] {
			message = message[head+size:]
			continue
		}
		message, path = message[head:head+size], path[1:]
		if kind == protowire.BytesType {
			message, _ = protowire.ConsumeBytes(message)
		}
	}
	return message
}

// raw is the codec that passes messages through as bytes.
type raw struct{}

func (raw) Marshal(v any) ([]byte, error)      { return v.([]byte), nil }
func (raw) Unmarshal(data []byte, v any) error { *v.(*[]byte) = data; return nil }
func (raw) Name() string                       { return "proto" }
