package holdfast

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	testNamespace = "shop"
	testStampMs   = 1_000_000

	// balancer is the number in the address of a load balancer, which takes the nodes in turn.
	balancer = 100
)

// fakeCluster has three nodes in memory, whose answers a test gives by hand. It runs in the virtual time of synctest.
//
// Keys before "m" are in group 1, which node 1 leads. The others are in group 2, which node 2 leads.
type fakeCluster struct {
	t      *testing.T
	nodes  map[uint32]*fakeNode
	config Config // of its clients

	balanced atomic.Uint32 // connections that the load balancer has passed on
}

type fakeNode struct {
	id uint32

	mu          sync.Mutex
	server      *grpc.Server
	listener    *bufconn.Listener
	stalledTill time.Time // until then it reads nothing, not even on the level of HTTP/2
	isDown      bool      // it refuses connections
	welcome     *pb.Welcome
	isFrozen    bool
	isBlackHole bool
	refusal     error         // of streams
	roundTrip   time.Duration // delays the welcome
	requests    []*received
}

// received is a frame, or the request of another gRPC call.
type received struct {
	node    uint32
	method  string
	message proto.Message
	call    grpc.ServerStream
	sending *sync.Mutex
	end     chan error
}

// inCluster runs a test in virtual time.
func inCluster(t *testing.T, test func(*testing.T, *fakeCluster)) {
	for _, name := range []string{"CA", "CERT", "KEY", "SERVER_NAME"} {
		t.Setenv("HOLDFAST_TLS_"+name, "")
	}
	synctest.Test(t, func(t *testing.T) {
		cluster := &fakeCluster{t: t, nodes: map[uint32]*fakeNode{}}
		for id := uint32(1); id <= 3; id++ {
			node := &fakeNode{id: id, welcome: newWelcome(id)}
			cluster.nodes[id] = node
			node.listen(t)
		}
		test(t, cluster)
	})
}

// listen starts the server that gets the node's new connections.
func (n *fakeNode) listen(t *testing.T) {
	n.listener = bufconn.Listen(1 << 20)
	n.server = grpc.NewServer(grpc.UnknownServiceHandler(n.serve))
	go n.server.Serve(n.listener)
	t.Cleanup(n.server.Stop)
}

func (n *fakeNode) accept(ctx context.Context) (net.Conn, error) {
	n.mu.Lock()
	listener, isDown := n.listener, n.isDown
	n.mu.Unlock()
	if isDown {
		return nil, errors.New("connection refused")
	}
	conn, err := listener.DialContext(ctx)
	if err != nil {
		return nil, err
	}
	stalling := &stallingConn{Conn: conn, node: n}
	stalling.closed, stalling.close = context.WithCancel(context.Background())
	return stalling, nil
}

// stallingConn is the client's end of a connection. It holds back what the client writes while the node is stalled.
type stallingConn struct {
	net.Conn
	node   *fakeNode
	closed context.Context
	close  context.CancelFunc
}

func (c *stallingConn) Write(data []byte) (int, error) {
	c.node.mu.Lock()
	stall := time.Until(c.node.stalledTill)
	c.node.mu.Unlock()
	if stall > 0 && !sleep(c.closed, stall) {
		return 0, net.ErrClosed
	}
	return c.Conn.Write(data)
}

func (c *stallingConn) Close() error {
	c.close()
	return c.Conn.Close()
}

func stalledFor(stall time.Duration) func(*fakeNode) {
	return func(n *fakeNode) { n.stalledTill = time.Now().Add(stall) }
}

func addressOf(node uint32) string { return fmt.Sprintf("192.0.2.%d:7400", node) }

func newWelcome(node uint32) *pb.Welcome {
	var replicas []*pb.Replica
	for id := uint32(1); id <= 3; id++ {
		replicas = append(replicas, &pb.Replica{Node: id, Address: addressOf(id)})
	}
	return &pb.Welcome{
		ClusterId:         "test",
		Incarnation:       7,
		Node:              node,
		FramesInFlightMax: 64,
		FeatureLevel:      levelMin,
		Stamps:            []*pb.GroupStamp{{Group: 1, StampMs: testStampMs}, {Group: 2, StampMs: testStampMs}},
		Map: &pb.ShardMap{Epoch: 1, Shards: []*pb.Shard{
			{Namespace: testNamespace, End: []byte("m"), Group: 1, Leader: 1, Replicas: replicas},
			{Namespace: testNamespace, Start: []byte("m"), Group: 2, Leader: 2, Replicas: replicas},
		}},
	}
}

func groupEntry(group, index uint64) *pb.TokenEntry {
	if group == 1 {
		return &pb.TokenEntry{Start: []byte("shop\x00"), End: []byte("shop\x00m"), Group: 1, Index: index}
	}
	return &pb.TokenEntry{Start: []byte("shop\x00m"), End: []byte("shop\x01"), Group: group, Index: index}
}

func tokenWith(entries ...*pb.TokenEntry) *pb.Token {
	return &pb.Token{ClusterId: "test", Incarnation: 7, Entries: entries}
}

// change alters these nodes, or without any all of them.
func (f *fakeCluster) change(alter func(*fakeNode), ids ...uint32) {
	if ids == nil {
		ids = []uint32{1, 2, 3}
	}
	for _, id := range ids {
		f.nodes[id].mu.Lock()
		alter(f.nodes[id])
		f.nodes[id].mu.Unlock()
	}
}

func frozen(n *fakeNode)          { n.isFrozen = true }
func blackHole(n *fakeNode)       { n.isBlackHole = true }
func refusingStreams(n *fakeNode) { n.refusal = status.Error(codes.Unauthenticated, "no token") }

// withOwnToken returns a context whose calls are unary.
func withOwnToken(t *testing.T) context.Context {
	return metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer own")
}

// connect returns a client whose endpoints are these nodes, once it has all the streams that it can get.
func (f *fakeCluster) connect(nodes ...uint32) *Client {
	endpoints := ""
	for _, node := range nodes {
		endpoints += addressOf(node) + ","
	}
	f.config.Endpoints, f.config.Namespace = endpoints, testNamespace
	client, err := Connect(f.config, grpc.WithContextDialer(f.dial))
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(client.Close)
	synctest.Wait()
	return client
}

func (f *fakeCluster) dial(ctx context.Context, address string) (net.Conn, error) {
	if address == addressOf(balancer) {
		turn := f.balanced.Add(1) - 1
		return f.nodes[turn%3+1].accept(ctx)
	}
	for id, node := range f.nodes {
		node.mu.Lock()
		isReachable := address == addressOf(id) && !node.isBlackHole && !node.isFrozen
		node.mu.Unlock()
		if isReachable {
			return node.accept(ctx)
		}
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

// arrived returns what the nodes have received since the last look, once all else is idle.
func (f *fakeCluster) arrived() (all []*received) {
	synctest.Wait()
	f.change(func(n *fakeNode) {
		all = append(all, n.requests...)
		n.requests = nil
	})
	return all
}

// next lets time pass until a request arrives. It must be the only one.
func (f *fakeCluster) next() *received {
	f.t.Helper()
	for range 10_000 {
		if all := f.arrived(); len(all) == 1 {
			return all[0]
		} else if len(all) > 1 {
			f.t.Fatalf("%d requests have arrived, not one", len(all))
		}
		time.Sleep(time.Millisecond)
	}
	f.t.Fatal("no request has arrived")
	return nil
}

var requestTypes = map[string]proto.Message{
	pb.Cache_Get_FullMethodName:         &pb.GetRequest{},
	pb.Cache_Put_FullMethodName:         &pb.PutRequest{},
	pb.Cache_Load_FullMethodName:        &pb.LoadRequest{},
	pb.Cache_Fill_FullMethodName:        &pb.FillRequest{},
	pb.Cache_Scan_FullMethodName:        &pb.ScanRequest{},
	pb.Cache_Delete_FullMethodName:      &pb.DeleteRequest{},
	pb.Cache_GetTime_FullMethodName:     &pb.GetTimeRequest{},
	pb.Watch_WatchPrefix_FullMethodName: &pb.WatchPrefixRequest{},
	pb.Devices_Get_FullMethodName:       &pb.DevicesGetRequest{},
	pb.Devices_Update_FullMethodName:    &pb.DevicesUpdateRequest{},
	pb.Devices_Delete_FullMethodName:    &pb.DevicesDeleteRequest{},
	pb.Devices_Watch_FullMethodName:     &pb.DevicesWatchRequest{},
}

func (n *fakeNode) serve(_ any, call grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(call)
	template := received{node: n.id, method: method, call: call, sending: &sync.Mutex{}, end: make(chan error, 1)}
	switch {
	case method == pb.Cache_Stream_FullMethodName:
		go n.readFrames(template)
	case requestTypes[method] != nil:
		template.message = proto.Clone(requestTypes[method])
		if err := call.RecvMsg(template.message); err != nil {
			return err
		}
		n.mu.Lock()
		n.requests = append(n.requests, &template)
		n.mu.Unlock()
	default:
		return status.Error(codes.Unimplemented, method)
	}
	select {
	case err := <-template.end:
		return err
	case <-call.Context().Done():
		return nil
	}
}

func (n *fakeNode) readFrames(template received) {
	for {
		frame := &pb.StreamRequest{}
		if template.call.RecvMsg(frame) != nil {
			return
		}
		r := template
		r.message = frame
		n.mu.Lock()
		switch {
		case len(frame.Operations) > 0:
			n.requests = append(n.requests, &r)
		case n.refusal != nil:
			r.end <- n.refusal
		case frame.Hello != nil:
			response := &pb.StreamResponse{Welcome: proto.CloneOf(n.welcome)}
			time.AfterFunc(n.roundTrip, func() { r.send(response) })
		case !n.isFrozen:
			r.send(&pb.StreamResponse{Pong: true})
		}
		n.mu.Unlock()
	}
}

func (r *received) frame() *pb.StreamRequest { return r.message.(*pb.StreamRequest) }

func (r *received) operation() *pb.Operation { return r.frame().Operations[0] }

func (r *received) idempotencyKeys() []string {
	return metadata.ValueFromIncomingContext(r.call.Context(), idempotencyKeyHeader)
}

func (r *received) send(response proto.Message) {
	r.sending.Lock()
	defer r.sending.Unlock()
	_ = r.call.SendMsg(response) // The client may have left.
}

// reply ends a unary call.
func (r *received) reply(response proto.Message) {
	r.send(response)
	r.end <- nil
}

// fail ends a unary call with a node's error.
func (r *received) fail(details *pb.Error) {
	state, _ := status.New(codes.Unknown, details.Message).WithDetails(details)
	r.end <- state.Err()
}

func (r *received) breakOff() { r.end <- status.Error(codes.Unavailable, "the connection broke") }

// answer gives each operation of a frame this result.
func (r *received) answer(answers *pb.Answers, result *pb.Result) {
	for _, operation := range r.frame().Operations {
		each := proto.CloneOf(result)
		each.Sequence = operation.Sequence
		answers.Results = append(answers.Results, each)
	}
	r.send(&pb.StreamResponse{Answers: []*pb.Answers{answers}})
}

func (r *received) succeed() { r.answer(&pb.Answers{}, &pb.Result{Revision: 1}) }

func (r *received) refuse(reason pb.Reason) { r.answer(&pb.Answers{}, refusedResult(reason)) }

func refusedResult(reason pb.Reason) *pb.Result {
	return &pb.Result{Error: &pb.Error{Reason: reason, Outcome: Refused}}
}

// pending is a call that runs beside the test.
type pending chan error

// start returns when the call has come as far as it can.
func start[T any](call func() (T, error)) pending {
	ended := make(pending, 1)
	go func() {
		_, err := call()
		ended <- err
	}()
	synctest.Wait()
	return ended
}

func startPut(ctx context.Context, c *Client, key string) pending {
	return start(func() (uint64, error) { return c.Put(ctx, key, []byte("v")) })
}

func startGet(ctx context.Context, c *Client, key string, level Level) pending {
	return start(func() (*Item, error) { return c.Get(ctx, key, level) })
}

func (p pending) succeeds(t *testing.T) {
	t.Helper()
	if err := <-p; err != nil {
		t.Fatal(err)
	}
}

func (p pending) fails(t *testing.T, reason pb.Reason, outcome pb.Outcome) *Error {
	t.Helper()
	err := <-p
	failure, ok := errors.AsType[*Error](err)
	if !ok || failure.Reason != reason || failure.Outcome != outcome {
		t.Fatalf("got %v, want %v and %v", err, reason, outcome)
	}
	return failure
}

func equal[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("%s is %v, want %v", what, got, want)
	}
}

func equalMessage(t *testing.T, what string, got, want proto.Message) {
	t.Helper()
	if !proto.Equal(got, want) {
		t.Fatalf("%s is {%v}, want {%v}", what, got, want)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
