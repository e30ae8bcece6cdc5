package holdfast

import (
	"bytes"
	"iter"
	"slices"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// span is the range [start, end) of positions, or without an end the single position start. A position is the
// namespace, a zero byte and the place of a key.
type span struct {
	start, end []byte
}

// everywhere covers all namespaces, because their names are ASCII.
var everywhere = span{start: []byte{}, end: []byte{0xff}}

func namespaceSpan(namespace string) span {
	return span{start: []byte(namespace + "\x00"), end: []byte(namespace + "\x01")}
}

func entrySpan(entry *pb.TokenEntry) span { return span{start: entry.Start, end: entry.End} }

func (s span) contains(position []byte) bool {
	return bytes.Compare(s.start, position) <= 0 && bytes.Compare(position, s.end) < 0
}

// mark is a point in the history of a position. The groups of a position only grow. The zero value is no mark.
type mark struct {
	group, index uint64
	claim        uint64 // the number of the latest claim that it stands for; 0 if a node has reported it
}

func entryMark(entry *pb.TokenEntry) mark { return mark{group: entry.Group, index: entry.Index} }

func (m mark) isBefore(other mark) bool {
	return m.group < other.group || m.group == other.group && m.index < other.index
}

func (m mark) merged(other mark) mark {
	claim := max(m.claim, other.claim)
	if m.isBefore(other) {
		m = other
	}
	m.claim = claim
	return m
}

// marks has the latest mark of each position.
type marks struct {
	steps []step // ascending; each holds up to the next, and the last has no mark
}

type step struct {
	start []byte
	mark  mark
}

func (m *marks) isEmpty() bool { return len(m.steps) == 0 }

// raise records a mark for a range, except where there is a later one.
func (m *marks) raise(where span, to mark) {
	m.update(where, func(old mark) mark { return old.merged(to) })
}

// dropClaims removes the claims in a range up to this number.
func (m *marks) dropClaims(where span, upTo uint64) {
	if m.isEmpty() {
		return
	}
	m.update(where, func(old mark) mark {
		if old.claim <= upTo {
			return mark{}
		}
		return old
	})
}

func (m *marks) update(where span, change func(mark) mark) {
	before := len(m.steps)
	low := m.cut(where.start)
	high := m.cut(where.end)
	for i := low; i < high; i++ {
		m.steps[i].mark = change(m.steps[i].mark)
	}
	if len(m.steps) == before && high == low+1 && m.steps[low].mark.group != 0 {
		return // The usual case: a known shard has moved on.
	}
	m.steps = slices.CompactFunc(m.steps, func(a, b step) bool { return a.mark == b.mark })
	if m.steps[0].mark == (mark{}) {
		m.steps = slices.Delete(m.steps, 0, 1)
	}
}

func (m *marks) search(position []byte) (index int, isStart bool) {
	return slices.BinarySearchFunc(m.steps, position, func(s step, p []byte) int { return bytes.Compare(s.start, p) })
}

// cut returns the index of the step that starts at a position, and makes that step if need be.
func (m *marks) cut(position []byte) int {
	index, isStart := m.search(position)
	if !isStart {
		added := step{start: position}
		if index > 0 {
			added.mark = m.steps[index-1].mark
		}
		m.steps = slices.Insert(m.steps, index, added)
	}
	return index
}

// overlapping yields the whole marked ranges that have a position of the span.
func (m *marks) overlapping(where span) iter.Seq2[span, mark] {
	return func(yield func(span, mark) bool) {
		first, isStart := m.search(where.start)
		if !isStart {
			first--
		}
		for i := max(first, 0); i < len(m.steps)-1; i++ {
			current := m.steps[i]
			if i > first && bytes.Compare(current.start, where.end) >= 0 {
				return
			}
			if current.mark.group != 0 && !yield(span{start: current.start, end: m.steps[i+1].start}, current.mark) {
				return
			}
		}
	}
}

func (m *marks) overlaps(where span) bool {
	for range m.overlapping(where) {
		return true
	}
	return false
}

func (m *marks) entries() []*pb.TokenEntry {
	var entries []*pb.TokenEntry
	for i, each := range m.steps {
		if each.mark.group != 0 {
			entries = append(entries, &pb.TokenEntry{
				Start: each.start,
				End:   m.steps[i+1].start,
				Group: each.mark.group,
				Index: each.mark.index,
			})
		}
	}
	return entries
}
