package holdfast

import (
	"time"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// receiveAnswers hands results to their callers until the stream ends.
func (s *stream) receiveAnswers() {
	c := s.client
	var answered []*call
	for {
		response, err := s.rpc.Recv()
		c.mu.Lock()
		if err != nil {
			s.link.drop(streamError(s.link.address, err))
		} else if s.origin != c.session.origin {
			s.link.drop(refusal(pb.Reason_REASON_STOPPED, "the cluster at %s was replaced", s.link.address))
		}
		if s.link.failure != nil {
			c.mu.Unlock()
			return
		}
		answered = s.takeResponse(response, answered[:0])
		hasQueued := !s.queue.isEmpty()
		c.mu.Unlock()

		if hasQueued {
			signal(s.wakeSender)
		}
		for _, k := range answered {
			signal(k.done)
		}
		clear(answered)
	}
}

// takeResponse appends the calls that have their result now.
func (s *stream) takeResponse(response *pb.StreamResponse, answered []*call) []*call {
	now := time.Now()
	s.liveness.hear(now, response.Pong)
	s.client.setStored(response.Stored)
	if response.Throttled {
		s.client.outages.throttle(0)
	}
	for _, answers := range response.Answers {
		s.client.learnFrom(answers, now)
		for _, result := range answers.Results {
			if k := s.takeResult(answers, result, now); k != nil {
				answered = append(answered, k)
			}
		}
	}
	if response.Goodbye {
		s.link.retire(refusal(pb.Reason_REASON_STOPPED, "%s is shutting down", s.link.address))
	}
	return answered
}

// learnFrom records what answers say about their shard.
func (c *Client) learnFrom(answers *pb.Answers, now time.Time) {
	if answers.Token == nil {
		return
	}
	c.session.see(answers.Token)
	of := c.shards.byGroup[answers.Token.Group]
	c.setClock(of, answers.StampMs, now)
	if of == nil {
		signal(c.mapIsStale)
	} else if answers.Leader != 0 {
		of.leader = answers.Leader
	}
}

// takeResult returns the call that has waited for a result, or nil.
func (s *stream) takeResult(answers *pb.Answers, result *pb.Result, now time.Time) *call {
	c := s.client
	operation, isKnown := s.sent[result.Sequence]
	if !isKnown {
		if result.Sequence == 0 { // Nothing tells which operations will never be answered.
			s.link.drop(refusal(pb.Reason_REASON_STOPPED, "%s cannot read a frame: %s", s.link.address, result.Error.GetMessage()))
		}
		return nil
	}
	delete(s.sent, result.Sequence)
	operation.lane.unanswered--
	s.window.answer(operation.frame, now)
	k := operation.call
	if k == nil {
		return nil
	}
	k.stream = nil
	if result.Error != nil {
		s.takeError(k, answers, result, now)
		return k
	}
	if !k.isWrite && answers.Level == pb.Level_LEVEL_LINEARIZABLE {
		c.session.settle(answers.Token, operation.frame.claims)
	}
	k.result, k.servedAt = result, answers.Level
	c.finish(k, true)
	return k
}

func (s *stream) takeError(k *call, answers *pb.Answers, result *pb.Result, now time.Time) {
	c := s.client
	if result.Error.Reason == pb.Reason_REASON_CONDITION_FAILED {
		result.Error.Revision = max(result.Error.Revision, result.Revision)
	}
	k.failure = nodeError(result.Error)
	c.backpressure.setWaiting(k, true)
	if k.failure.blamesNode() {
		s.link.avoid(now)
	}
	s.link.rebalanceIfCutOff(k.failure)
	switch k.failure.Reason {
	case pb.Reason_REASON_NOT_LEADER, pb.Reason_REASON_WRONG_SHARD:
		signal(c.mapIsStale)
		s.doubtLeader(k.shard, answers.Leader)
	case pb.Reason_REASON_NO_QUORUM, pb.Reason_REASON_LEADERSHIP_LOST, pb.Reason_REASON_STOPPED:
		s.doubtLeader(k.shard, answers.Leader)
	case pb.Reason_REASON_TOO_LATE, pb.Reason_REASON_INVALID:
		c.setClock(k.shard, answers.StampMs, now) // The call's shard may be a predecessor of the one that answered.
	case pb.Reason_REASON_UNAUTHENTICATED:
		s.link.retire(refusal(pb.Reason_REASON_STOPPED, "%s no longer accepts the credentials", s.link.address))
	}
}

// doubtLeader stops sending a shard's calls straight to this node. The hint is the leader that it has named, or 0.
func (s *stream) doubtLeader(of *shard, hint uint32) {
	if of == nil || of.leader != s.node {
		return
	}
	of.leader = 0
	if hint != s.node {
		of.leader = hint
	}
}
