package holdfast

import (
	"bytes"
	"hash"
	"slices"

	"golang.org/x/crypto/blake2b"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const placeHashBytes = 8

// shard is an entry of the shard map, with what answers have told about it since.
type shard struct {
	span     span
	group    uint64
	replicas []*pb.Replica
	leader   uint32 // 0: not known
	clock    clock
}

func (s *shard) hasReplicaOn(node uint32) bool {
	return slices.ContainsFunc(s.replicas, func(replica *pb.Replica) bool { return replica.Node == node })
}

// shardMap has the shards of one namespace. It is only a hint: nodes check every operation.
type shardMap struct {
	namespace   string
	epoch       uint64
	units       *pb.Units // nil: the namespace is not hashed
	shards      []*shard  // ascending
	byGroup     map[uint64]*shard
	newestGroup uint64
	hasher      hash.Hash
}

func newShardMap(namespace string) shardMap {
	hasher, err := blake2b.New(placeHashBytes, nil)
	if err != nil {
		panic(err) // It refuses only sizes outside of 1..64.
	}
	return shardMap{namespace: namespace, hasher: hasher}
}

// update takes a node's map unless it is older. Answers name leaders sooner than maps do, so a known leader stays while
// it can be reached.
func (m *shardMap) update(from *pb.ShardMap, isReachable func(node uint32) bool) {
	if from.GetEpoch() < m.epoch {
		return
	}
	known := m.byGroup
	*m = shardMap{namespace: m.namespace, hasher: m.hasher, epoch: from.GetEpoch(), byGroup: map[uint64]*shard{}}
	for _, entry := range from.GetShards() {
		if entry.Namespace != m.namespace {
			continue
		}
		current := known[entry.Group]
		if current == nil {
			current = &shard{group: entry.Group}
		}
		current.span = m.spanOf(entry)
		current.replicas = entry.Replicas
		if entry.Leader != 0 && !isReachable(current.leader) {
			current.leader = entry.Leader
		}
		m.shards = append(m.shards, current)
		m.byGroup[entry.Group] = current
		m.units = entry.Units
		m.newestGroup = max(m.newestGroup, entry.Group)
	}
}

// addressOf returns the node's own address, or "" if it has no replica.
func (m *shardMap) addressOf(node uint32) string {
	for _, each := range m.shards {
		for _, replica := range each.replicas {
			if replica.Node == node {
				return replica.Address
			}
		}
	}
	return ""
}

func (m *shardMap) spanOf(entry *pb.Shard) span {
	whole := namespaceSpan(m.namespace)
	covered := span{start: slices.Concat(whole.start, entry.Start), end: whole.end}
	if len(entry.End) > 0 {
		covered.end = slices.Concat(whole.start, entry.End)
	}
	return covered
}

// position returns the namespace, a zero byte and the place of a key.
func (m *shardMap) position(key []byte) []byte {
	position := make([]byte, 0, len(m.namespace)+1+placeHashBytes+len(key))
	position = append(position, m.namespace...)
	position = append(position, 0)
	if m.units != nil {
		m.hasher.Reset()
		m.hasher.Write(unitOf(key, m.units))
		position = m.hasher.Sum(position)
	}
	return append(position, key...)
}

// unitOf returns the part of a key that is hashed.
func unitOf(key []byte, units *pb.Units) []byte {
	if units.Parts == 0 {
		return key
	}
	end := 0
	for range units.Parts {
		offset := bytes.Index(key[end:], units.Separator)
		if offset < 0 {
			return key
		}
		end += offset + len(units.Separator)
	}
	return key[:end]
}

// locate returns the shard of a position, or nil.
func (m *shardMap) locate(position []byte) *shard {
	index, isStart := slices.BinarySearchFunc(m.shards, position, func(s *shard, p []byte) int {
		return bytes.Compare(s.span.start, p)
	})
	if !isStart {
		index--
	}
	if index < 0 || !m.shards[index].span.contains(position) {
		return nil
	}
	return m.shards[index]
}

// addresses returns the address of each node in the map once.
func (m *shardMap) addresses() []string {
	var all []string
	for _, each := range m.shards {
		for _, replica := range each.replicas {
			if replica.Address != "" && !slices.Contains(all, replica.Address) {
				all = append(all, replica.Address)
			}
		}
	}
	return all
}
