package holdfast

import (
	"crypto/rand"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// idempotencyKeyLifetime is how long after the first attempt nodes are sure to recognise an idempotency key.
const idempotencyKeyLifetime = time.Minute

// deviceCall returns the call for an operation on a device's document.
func deviceCall(name string, isWrite bool) *call {
	return &call{key: []byte(name), isWrite: isWrite, isForDevice: true}
}

// mustKeepItsPath reports whether a call must not change between the stream and unary calls. The session recognises the
// retry of a device's write only on a stream, and unaryID only in a unary call.
func (k *call) mustKeepItsPath() bool { return k.isForDevice && k.isInDoubt() }

// prepareDeviceAttempt sets the fields of a device's request that may change from one attempt to the next.
func (k *call) prepareDeviceAttempt() {
	switch kind := k.operation.Kind.(type) {
	case *pb.Operation_GetDevice:
		kind.GetDevice.Level = pb.DevicesGetRequest_Level(k.level.level)
		kind.GetDevice.BoundMs = k.level.boundMs
	case *pb.Operation_UpdateDevice:
		kind.UpdateDevice.FirstAttempt, kind.UpdateDevice.WaitedMs = !k.isInDoubt(), k.inDoubtForMs()
	case *pb.Operation_SyncDevice:
		if kind.SyncDevice.Reported != "" {
			kind.SyncDevice.FirstAttempt, kind.SyncDevice.WaitedMs = !k.isInDoubt(), k.inDoubtForMs()
		}
	}
}

// inDoubtForMs is 0 only if no earlier attempt can have had an effect.
func (k *call) inDoubtForMs() uint32 {
	if !k.isInDoubt() {
		return 0
	}
	return uint32(time.Since(k.inDoubtSince).Milliseconds()) + 1
}

// sendDeviceOperation sends the same request to Devices. It adds what a frame would have carried.
func (a *unaryAttempt) sendDeviceOperation() (header *pb.Header, failure *Error) {
	k, namespace := a.call, a.client.config.Namespace
	k.prepareDeviceAttempt()
	if k.isWrite && k.unaryID == "" {
		k.unaryID = rand.Text()
	}
	header = &pb.Header{}
	switch kind := proto.CloneOf(&k.operation).Kind.(type) {
	case *pb.Operation_GetDevice:
		request, response := kind.GetDevice, &pb.DevicesGetResponse{}
		request.Namespace, request.WithToken, request.Token = namespace, true, encodeToken(a.token)
		failure = a.invoke(pb.Devices_Get_FullMethodName, request, response)
		k.result, header.Token = &pb.Result{GetDevice: response}, decodeToken(response.Token)
		if k.level == Linearizable || fallsShort(header.Token, a.token) {
			header.Level = pb.Level_LEVEL_LINEARIZABLE
		}
	case *pb.Operation_UpdateDevice:
		request, response := kind.UpdateDevice, &pb.DevicesUpdateResponse{}
		request.Namespace, request.WithToken = namespace, true
		request.RequestId = k.unaryID
		failure = a.invoke(pb.Devices_Update_FullMethodName, request, response)
		k.result, header.Token = &pb.Result{UpdateDevice: response}, decodeToken(response.Token)
	case *pb.Operation_DeleteDevice:
		request, response := kind.DeleteDevice, &pb.DevicesDeleteResponse{}
		request.Namespace, request.WithToken = namespace, true
		failure = a.invokeDeviceDelete(request, response)
		k.result, header.Token = &pb.Result{DeleteDevice: response}, decodeToken(response.Token)
	case *pb.Operation_SyncDevice:
		request, response := kind.SyncDevice, &pb.DevicesSyncResponse{}
		request.Namespace = namespace
		if request.Reported != "" { // Without a report, a second attempt is harmless.
			request.RequestId = k.unaryID
		}
		failure = a.invoke(pb.Devices_Sync_FullMethodName, request, response)
		k.result = &pb.Result{SyncDevice: response}
	}
	return header, failure
}

// invokeDeviceDelete sends unaryID as an idempotency key, because a deleted document cannot remember a request id.
func (a *unaryAttempt) invokeDeviceDelete(request *pb.DevicesDeleteRequest, response *pb.DevicesDeleteResponse) *Error {
	k := a.call
	if k.isInDoubt() && time.Since(k.inDoubtSince) >= idempotencyKeyLifetime {
		k.isFinal = true
		return refusal(pb.Reason_REASON_TOO_LATE, "the delete has been in doubt for too long to be retried: read the device")
	}
	a.ctx = metadata.AppendToOutgoingContext(a.ctx, idempotencyKeyHeader, k.unaryID)
	return a.invoke(pb.Devices_Delete_FullMethodName, request, response)
}

// fallsShort reports whether an answer is older than the one entry that its request has demanded. Only a leader gives
// such an answer, linearizably, to a false token.
func fallsShort(answer, demanded *pb.Token) bool {
	got, wanted := answer.GetEntries(), demanded.GetEntries()
	return len(got) == 1 && len(wanted) == 1 && got[0].Group == wanted[0].Group && got[0].Index < wanted[0].Index
}

// encodeToken returns nil for no token, so that the read is linearizable.
func encodeToken(token *pb.Token) []byte {
	encoded, err := proto.Marshal(token)
	if err != nil {
		return nil
	}
	return encoded
}

// decodeToken returns nil if a response has no token that can be read.
func decodeToken(encoded []byte) *pb.Token {
	token := &pb.Token{}
	if len(encoded) == 0 || proto.Unmarshal(encoded, token) != nil {
		return nil
	}
	return token
}
