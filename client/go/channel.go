package holdfast

import (
	"context"
	"slices"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// namespacedServices are those for which an absent namespace means "default". For the others it means all.
var namespacedServices = []string{"Cache", "Watch", "Devices", "Changes", "Mirrors", "Rollouts", "Groups", "Tables"}

// Conn returns a connection for the stubs in holdfastv1, with the client's credentials. Each call goes to a node that
// is not known to be silent or down, and is not retried. It waits for a silent node until its deadline, or without one
// for Config.Timeout, but at least 15 s once it was sent.
//
// A request to Cache, Watch, Devices, Changes, Mirrors, Rollouts, Groups or Tables that names no namespace gets the
// client's, unless the call has the metadata holdfast-namespace.
func (c *Client) Conn() grpc.ClientConnInterface { return channel{client: c} }

type channel struct {
	client *Client
}

func (ch channel) Invoke(ctx context.Context, method string, request, response any, options ...grpc.CallOption) error {
	if namespace := ch.namespaceFor(ctx, method); namespace != "" {
		request = withNamespace(request, namespace)
	}
	return ch.onLink(ctx, awaiting, options, func(conn *grpc.ClientConn, release func(error)) error {
		err := conn.Invoke(ctx, method, request, response, append(slices.Clip(options), grpc.WaitForReady(false))...)
		release(err)
		return ch.explain(ctx, err)
	})
}

// explain reports a connection that its link has closed as unavailable, so that it does not look cancelled by the caller.
func (ch channel) explain(ctx context.Context, err error) error {
	if status.Code(err) == codes.Canceled && ctx.Err() == nil && !ch.client.isClosed() {
		return status.Errorf(codes.Unavailable, "the node does not answer: %s", status.Convert(err).Message())
	}
	return err
}

func (ch channel) NewStream(
	ctx context.Context, description *grpc.StreamDesc, method string, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	var opened grpc.ClientStream
	err := ch.onLink(ctx, watched, options, func(conn *grpc.ClientConn, release func(error)) (err error) {
		all := append(slices.Clip(options), grpc.WaitForReady(false), grpc.OnFinish(release))
		if opened, err = conn.NewStream(ctx, description, method, all...); err != nil {
			release(err)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return stubStream{ClientStream: opened, channel: ch, ctx: ctx, namespace: ch.namespaceFor(ctx, method)}, nil
}

// onLink sends a call once, and only to the cluster that the client belongs to now. The function start must call release
// when the call has ended.
func (ch channel) onLink(
	ctx context.Context, need reliance, options []grpc.CallOption, start func(*grpc.ClientConn, func(error)) error,
) error {
	intended := ch.client.currentOrigin()
	for {
		l, err := ch.acquire(ctx, need, options)
		if err != nil {
			return err
		}
		if intended.isForeignTo(ch.client.currentOrigin()) {
			l.release(need, false)
			return status.Error(codes.Unavailable, "the cluster was replaced before the call was sent")
		}
		if err := start(l.conn, l.holdForStub(ctx, need)); !neededNewConnection(err) {
			return err
		}
	}
}

// holdForStub notes the call of a stub on an acquired link, and returns the function that releases the link.
func (l *link) holdForStub(ctx context.Context, need reliance) (release func(error)) {
	count := func(change int) {
		if _, hasDeadline := ctx.Deadline(); hasDeadline {
			l.client.mu.Lock()
			defer l.client.mu.Unlock()
			l.timedCalls += change
		}
	}
	count(1)
	var once sync.Once
	return func(err error) {
		once.Do(func() {
			count(-1)
			l.release(need, status.Code(err) == codes.Unavailable)
		})
	}
}

// acquire waits for a link as gRPC waits for a connection, and fails with its codes.
func (ch channel) acquire(ctx context.Context, need reliance, options []grpc.CallOption) (*link, error) {
	failFast := true
	for _, option := range options {
		if given, ok := option.(grpc.FailFastCallOption); ok {
			failFast = given.FailFast
		}
	}
	waiting := ctx
	if _, hasDeadline := ctx.Deadline(); failFast && !hasDeadline {
		var cancel context.CancelFunc
		waiting, cancel = context.WithTimeout(ctx, ch.client.config.Timeout)
		defer cancel()
	}
	l, failure := ch.client.acquireAnyLink(waiting, nil, need, failFast)
	switch {
	case failure == nil:
		return l, nil
	case failure.cause != nil && ctx.Err() != nil:
		return nil, status.Error(status.FromContextError(failure.cause).Code(), failure.Message)
	case failure.isTooOld:
		return nil, status.Error(codes.Unimplemented, failure.Message)
	case ch.client.isClosed():
		return nil, status.Error(codes.Canceled, failure.Message)
	}
	return nil, status.Error(codes.Unavailable, failure.Message)
}

// namespaceFor returns what to fill into the requests of a call. It is empty if they stay as they are.
func (ch channel) namespaceFor(ctx context.Context, method string) string {
	name, isOurs := strings.CutPrefix(method, "/holdfast.v1.")
	service, _, _ := strings.Cut(name, "/")
	if !isOurs || !slices.Contains(namespacedServices, service) || namesNamespace(ctx) {
		return ""
	}
	return ch.client.config.Namespace
}

type stubStream struct {
	grpc.ClientStream
	channel   channel
	ctx       context.Context // the caller's
	namespace string          // empty: the requests stay as they are
}

func (s stubStream) SendMsg(request any) error {
	if s.namespace != "" {
		request = withNamespace(request, s.namespace)
	}
	return s.ClientStream.SendMsg(request)
}

func (s stubStream) RecvMsg(response any) error {
	return s.channel.explain(s.ctx, s.ClientStream.RecvMsg(response))
}

// withNamespace returns a request in which an absent namespace is filled in. It leaves the original as it is.
func withNamespace(request any, namespace string) any {
	message, isMessage := request.(proto.Message)
	if list, ok := request.(*pb.RolloutsListRequest); !isMessage || ok && list.GetAllNamespaces() {
		return request
	}
	return fillNamespace(message.ProtoReflect(), namespace).Interface()
}

func fillNamespace(message protoreflect.Message, namespace string) protoreflect.Message {
	fields := message.Descriptor().Fields()
	if field := fields.ByName("namespace"); field != nil && field.Kind() == protoreflect.StringKind {
		if message.Has(field) {
			return message
		}
		return copyWith(message, field, protoreflect.ValueOfString(namespace))
	}
	for i := range fields.Len() {
		field := fields.Get(i)
		if field.Message() == nil {
			continue
		}
		name := field.Message().FullName()
		if name == "holdfast.v1.Key" || name == "holdfast.v1.WatchStart" && message.Has(field) {
			filled := fillNamespace(message.Get(field).Message(), namespace)
			return copyWith(message, field, protoreflect.ValueOfMessage(filled))
		}
	}
	return message
}

// copyWith returns a shallow copy of a message with one field replaced.
func copyWith(message protoreflect.Message, field protoreflect.FieldDescriptor, value protoreflect.Value) protoreflect.Message {
	changed := message.New()
	for each, old := range message.Range {
		changed.Set(each, old)
	}
	changed.SetUnknown(message.GetUnknown())
	changed.Set(field, value)
	return changed
}
