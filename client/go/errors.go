package holdfast

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// The outcomes of a failed call, over all its attempts.
const (
	Refused = pb.Outcome_OUTCOME_REFUSED // nothing happened, now or later
	Unknown = pb.Outcome_OUTCOME_UNKNOWN // it may have happened, also in part
)

// Error is the type of all errors of this package. It wraps the error of a context that has ended.
type Error struct {
	Reason  pb.Reason
	Outcome pb.Outcome
	Message string
	// Details is what a node answered, such as the current revision of a key. It is nil if no node did.
	Details *pb.Error

	cause    error
	isTooOld bool // the cluster is below levelMin
}

func (e *Error) Error() string {
	return fmt.Sprintf("holdfast: %v, %v: %s", e.Reason, e.Outcome, e.Message)
}

// Unwrap returns context.Canceled, context.DeadlineExceeded or ErrInvalidationPending, if that is the cause.
func (e *Error) Unwrap() error { return e.cause }

// orNil keeps a nil *Error from becoming an error that is not nil.
func (e *Error) orNil() error {
	if e == nil {
		return nil
	}
	return e
}

// withOutcome returns a copy, because several calls may fail with the same error.
func (e *Error) withOutcome(outcome pb.Outcome) *Error {
	changed := *e
	changed.Outcome = outcome
	return &changed
}

func refusal(reason pb.Reason, format string, values ...any) *Error {
	return &Error{Reason: reason, Outcome: Refused, Message: fmt.Sprintf(format, values...)}
}

func invalid(format string, values ...any) *Error {
	return refusal(pb.Reason_REASON_INVALID, format, values...)
}

func closedError() *Error { return refusal(pb.Reason_REASON_STOPPED, "the client is closed") }

// interrupted is the error of a call whose context or timeout has ended it. The situation begins with "while".
func interrupted(cause error, situation string) *Error {
	failure := refusal(pb.Reason_REASON_DEADLINE, "the deadline passed %s", situation)
	if errors.Is(cause, context.Canceled) {
		failure = refusal(pb.Reason_REASON_STOPPED, "the call was cancelled %s", situation)
	}
	failure.cause = cause
	return failure
}

func nodeError(details *pb.Error) *Error {
	return &Error{Reason: details.Reason, Outcome: details.Outcome, Message: details.Message, Details: details}
}

// rpcError converts the error of a gRPC call to an address.
func rpcError(address string, err error) *Error {
	state := status.Convert(err)
	for _, detail := range state.Details() {
		if details, ok := detail.(*pb.Error); ok {
			return nodeError(details)
		}
	}
	failure := &Error{Reason: pb.Reason_REASON_STOPPED, Outcome: Unknown, Message: address + ": " + state.Message()}
	switch state.Code() {
	case codes.DeadlineExceeded:
		failure.Reason = pb.Reason_REASON_DEADLINE
	case codes.Unimplemented:
		failure.Reason = pb.Reason_REASON_INVALID
	case codes.Unauthenticated:
		failure.Reason = pb.Reason_REASON_UNAUTHENTICATED
	case codes.PermissionDenied:
		failure.Reason = pb.Reason_REASON_PERMISSION_DENIED
	}
	return failure
}

// weight is how much a failure tells the caller. A call reports its weightiest failure, and of equals the last.
type weight int

const (
	noAnswer weight = iota
	vagueAnswer
	symptom
	rootCause
	finalAnswer // another attempt would get the same
)

func (e *Error) weight() weight {
	switch e.Reason {
	case pb.Reason_REASON_NO_QUORUM, pb.Reason_REASON_BUSY, pb.Reason_REASON_LAGGING, pb.Reason_REASON_DISK_FULL:
		return rootCause
	case pb.Reason_REASON_NOT_LEADER, pb.Reason_REASON_LEADERSHIP_LOST:
		return symptom
	case pb.Reason_REASON_WRONG_SHARD, pb.Reason_REASON_STOPPED, pb.Reason_REASON_DEADLINE:
		if e.Details == nil {
			return noAnswer
		}
		return vagueAnswer
	}
	return finalAnswer
}

// isTransient reports whether the failure is about the state of the cluster, so that a retry may succeed.
func (e *Error) isTransient() bool { return e.weight() != finalAnswer }

// blamesNode reports whether other calls had better avoid the node that has failed this one.
func (e *Error) blamesNode() bool {
	switch e.Reason {
	case pb.Reason_REASON_NO_QUORUM, pb.Reason_REASON_LEADERSHIP_LOST, pb.Reason_REASON_STOPPED, pb.Reason_REASON_DEADLINE:
		return true
	}
	return false
}
