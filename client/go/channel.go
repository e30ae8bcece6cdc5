package holdfast

import (
	"context"
	"slices"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const namespaceHeader = "holdfast-namespace"

// namespacedServices are those for which an absent namespace means "default". For the others it means all.
var namespacedServices = []string{"Cache", "Watch", "Devices", "Changes", "Mirrors", "Rollouts"}

// Conn returns a connection for the stubs in holdfastv1, with the client's credentials. Each call goes to a node that
// is not known to be silent or down, and is not retried.
//
// A request to Cache, Watch, Devices, Changes, Mirrors or Rollouts that names no namespace gets the client's, unless the
// call has the metadata holdfast-namespace.
func (c *Client) Conn() grpc.ClientConnInterface { return channel{client: c} }

type channel struct {
	client *Client
}

func (ch channel) Invoke(ctx context.Context, method string, request, response any, options ...grpc.CallOption) error {
	l, err := ch.acquire(ctx, awaiting, options)
	if err != nil {
		return err
	}
	if namespace := ch.namespaceFor(ctx, method); namespace != "" {
		request = withNamespace(request, namespace)
	}
	err = l.conn.Invoke(ctx, method, request, response, options...)
	l.release(awaiting, status.Code(err) == codes.Unavailable)
	return err
}

func (ch channel) NewStream(
	ctx context.Context, description *grpc.StreamDesc, method string, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	l, err := ch.acquire(ctx, watched, options)
	if err != nil {
		return nil, err
	}
	var once sync.Once
	release := func(err error) {
		once.Do(func() { l.release(watched, status.Code(err) == codes.Unavailable) })
	}
	opened, err := l.conn.NewStream(ctx, description, method, append(slices.Clip(options), grpc.OnFinish(release))...)
	if err != nil {
		release(err)
		return nil, err
	}
	if namespace := ch.namespaceFor(ctx, method); namespace != "" {
		return namespacedStream{ClientStream: opened, namespace: namespace}, nil
	}
	return opened, nil
}

// acquire waits for a link as gRPC waits for a connection, and fails with its codes.
func (ch channel) acquire(ctx context.Context, need reliance, options []grpc.CallOption) (*link, error) {
	failFast := true
	for _, option := range options {
		if given, ok := option.(grpc.FailFastCallOption); ok {
			failFast = given.FailFast
		}
	}
	l, failure := ch.client.acquireAnyLink(ctx, nil, need, failFast)
	switch {
	case failure == nil:
		return l, nil
	case failure.cause != nil:
		return nil, status.Error(status.FromContextError(failure.cause).Code(), failure.Message)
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

func namesNamespace(ctx context.Context) bool {
	outgoing, _ := metadata.FromOutgoingContext(ctx)
	return outgoing[namespaceHeader] != nil
}

type namespacedStream struct {
	grpc.ClientStream
	namespace string
}

func (s namespacedStream) SendMsg(request any) error {
	return s.ClientStream.SendMsg(withNamespace(request, s.namespace))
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
