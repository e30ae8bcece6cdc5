package holdfast

import (
	"context"
	"strings"

	"google.golang.org/grpc/metadata"
)

const (
	namespaceHeader      = "holdfast-namespace"
	idempotencyKeyHeader = "idempotency-key"
)

func namesNamespace(ctx context.Context) bool {
	outgoing, _ := metadata.FromOutgoingContext(ctx)
	return outgoing[namespaceHeader] != nil
}

// actsForAnother reports whether a call's metadata replaces the client's namespace or user.
func actsForAnother(ctx context.Context) bool {
	outgoing, _ := metadata.FromOutgoingContext(ctx)
	return outgoing[namespaceHeader] != nil || outgoing["authorization"] != nil
}

// readMetadata applies the metadata of a call's context. A stream has one set of metadata for all its calls.
func (k *call) readMetadata(ctx context.Context) {
	outgoing, ok := metadata.FromOutgoingContext(ctx)
	if !ok {
		return
	}
	k.hasOtherNamespace = outgoing[namespaceHeader] != nil
	for _, name := range [...]string{namespaceHeader, "authorization", idempotencyKeyHeader} {
		k.needsUnary = k.needsUnary || outgoing[name] != nil
	}
	if parents := outgoing["traceparent"]; k.trace.parent == "" && len(parents) > 0 && len(parents[0]) <= maxTraceBytes {
		k.trace.parent = strings.TrimSpace(parents[0]) // HTTP/2 forbids spaces around a value.
		if states := outgoing["tracestate"]; len(states) > 0 && len(states[0]) <= maxTraceBytes {
			k.trace.state = strings.TrimSpace(states[0])
		}
	}
}

// outgoingContext adds a call's trace, and removes an idempotency key. Such a key was forwarded from the caller's own
// request, which may make several writes, and the client identifies each of them itself.
func outgoingContext(ctx context.Context, trace traceHeaders) context.Context {
	outgoing, _ := metadata.FromOutgoingContext(ctx)
	if outgoing[idempotencyKeyHeader] == nil && trace.parent == "" {
		return ctx
	}
	outgoing = metadata.Join(outgoing)
	outgoing.Delete(idempotencyKeyHeader)
	if trace.parent != "" {
		outgoing.Set("traceparent", trace.parent)
	}
	if trace.state != "" {
		outgoing.Set("tracestate", trace.state)
	}
	return metadata.NewOutgoingContext(ctx, outgoing)
}
