package holdfast

import (
	"cmp"
	"context"
	"encoding/json"
	"iter"
	"time"

	"google.golang.org/grpc"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// maxDeviceWatchPause is long, because the watches of a whole fleet fail together.
const maxDeviceWatchPause = 3 * time.Second

// DeviceSync is what a device says when it is in touch. Every field is optional.
type DeviceSync struct {
	// Since is the Point of the settings that the device has. Default: it gets all of them.
	Since string
	// Reported is a patch for its reported state, as in DeviceUpdate.
	Reported any
	// Replace makes Reported the whole section.
	Replace bool
	// Sequence orders reports, such as by the device's clock. One that is lower than that of a report in the last 10
	// minutes is REASON_CONDITION_FAILED.
	Sequence uint64
}

// SyncDevice stores a device's report, and returns the desired settings that it has missed. It creates the document if
// there is none. However often the call is retried, the report takes effect once.
func (c *Client) SyncDevice(ctx context.Context, name string, sync DeviceSync) (DeviceChange, error) {
	reported, badReported := encodePatch("Reported", sync.Reported)
	if failure := cmp.Or(checkText("the device's name", name), checkText("Since", sync.Since), badReported); failure != nil {
		return DeviceChange{}, failure
	}
	request := &pb.DevicesSyncRequest{
		Device: name, Since: sync.Since, Reported: reported, Replace: sync.Replace, Sequence: sync.Sequence,
	}
	k := deviceCall(name, true)
	k.operation.Kind = &pb.Operation_SyncDevice{SyncDevice: request}
	if failure := c.do(ctx, k); failure != nil {
		return DeviceChange{}, failure
	}
	response := k.result.GetSyncDevice()
	return DeviceChange{
		Patch:   jsonObject(response.GetPatch()),
		Full:    response.GetFull(),
		Point:   response.GetPoint(),
		Version: response.GetVersion(),
	}, nil
}

// DeviceWatch says what WatchDevice reports. Every field is optional.
type DeviceWatch struct {
	// Section is "desired", "reported" or "labels". Default: "desired".
	Section string
	// Since is the Point of the section that the caller already has. Default: start with the whole section.
	Since string
}

// DeviceChange is what has changed in a section since the change before.
type DeviceChange struct {
	// Patch is a JSON merge patch.
	Patch json.RawMessage
	// Full means that Patch is the whole section: drop all fields before applying it.
	Full bool
	// Missing means that a watch has found no document, so keep your copy unless Full is set too. The watch continues.
	Missing bool
	// Point is where a later watch or sync can resume.
	Point string
	// Version is the document's, or 0 if the patch is empty.
	Version uint32
}

// WatchDevice yields what has changed in a section since a point, if anything, and then each change. Changes close
// together may come as one. It waits for a node, outlasts outages and ends with an error as Watch does.
func (c *Client) WatchDevice(ctx context.Context, name string, options DeviceWatch) iter.Seq2[DeviceChange, error] {
	return func(yield func(DeviceChange, error) bool) {
		if failure := cmp.Or(
			checkText("the device's name", name), checkText("Section", options.Section), checkText("Since", options.Since),
		); failure != nil {
			yield(DeviceChange{}, failure)
			return
		}
		request := &pb.DevicesWatchRequest{
			Namespace: c.config.Namespace,
			Device:    name,
			Section:   options.Section,
			Since:     options.Since,
			WithToken: true,
		}
		// The call is silent while nothing changes. Pings on the link's stream notice a frozen node.
		w := &watch[pb.DevicesWatchResponse]{client: c, maxSilence: forever, maxPause: maxDeviceWatchPause}
		w.open = func(ctx context.Context, conn *grpc.ClientConn) (grpc.ServerStreamingClient[pb.DevicesWatchResponse], error) {
			return pb.NewDevicesClient(conn).Watch(ctx, request, grpc.WaitForReady(false))
		}
		w.progress = func(*pb.DevicesWatchResponse) progress { return caughtUp }
		w.deliver = func(response *pb.DevicesWatchResponse) bool {
			if response.Point == request.Since {
				return true
			}
			request.Since = response.Point
			c.seeWatched(ctx, decodeToken(response.Token))
			return yield(DeviceChange{
				Patch:   jsonObject(response.Patch),
				Full:    response.Full,
				Missing: response.Missing,
				Point:   response.Point,
				Version: response.Version,
			}, nil)
		}
		if failure := w.run(ctx); failure != nil {
			yield(DeviceChange{}, failure)
		}
	}
}
