package holdfast

import (
	"cmp"
	"context"
	"encoding/json"
	"iter"

	"google.golang.org/grpc"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// FleetWatch says what WatchFleet reports. Every field is optional.
type FleetWatch struct {
	// Prefix selects devices by their names.
	Prefix string
	// Since is the Point of earlier FleetChanges of the same prefix, also from another process. Default: start now,
	// or a moment earlier.
	Since string
}

// FleetChanges is what has changed since the last FleetChanges. Each device's changes are in order.
type FleetChanges struct {
	Changes []FleetChange
	// Point is where a later watch can resume. Store it even if there are no changes, because old points expire.
	Point string
}

// FleetChange is one write of a device's document.
type FleetChange struct {
	Device string
	// Desired, Reported and Labels are JSON merge patches.
	Desired, Reported, Labels json.RawMessage
	// Created means that the patches are the whole sections.
	Created  bool
	Deleted  bool
	Revision uint64
}

// WatchFleet yields each change of many devices once. Its first element says that it has begun: to copy a fleet, call
// ListDevices then. It waits for a node, outlasts outages and ends with an error as Watch does. REASON_COMPACTED means
// that the cluster no longer has the changes since the point.
func (c *Client) WatchFleet(ctx context.Context, options FleetWatch) iter.Seq2[FleetChanges, error] {
	return func(yield func(FleetChanges, error) bool) {
		if failure := cmp.Or(checkText("Prefix", options.Prefix), checkText("Since", options.Since)); failure != nil {
			yield(FleetChanges{}, failure)
			return
		}
		request := &pb.DevicesWatchFleetRequest{Namespace: c.config.Namespace, Prefix: options.Prefix, Point: options.Since}
		var held []FleetChange // A resumed call repeats all changes that no point covers yet.
		hasBegun := false
		w := &watch[pb.DevicesWatchFleetResponse]{client: c, maxSilence: prefixWatchSilence, maxPause: maxRetryPause}
		w.open = func(ctx context.Context, conn *grpc.ClientConn) (grpc.ServerStreamingClient[pb.DevicesWatchFleetResponse], error) {
			held = nil
			return pb.NewDevicesClient(conn).WatchFleet(ctx, request, grpc.WaitForReady(false))
		}
		w.progress = func(*pb.DevicesWatchFleetResponse) progress { return caughtUp }
		w.deliver = func(response *pb.DevicesWatchFleetResponse) bool {
			for _, change := range response.Changes {
				held = append(held, newFleetChange(change))
			}
			if response.Point == request.Point && (hasBegun || len(held) > 0) {
				return true
			}
			changes := FleetChanges{Changes: held, Point: response.Point}
			request.Point, held, hasBegun = response.Point, nil, true
			if len(changes.Changes) > 0 {
				c.seeWatched(ctx, nil)
			}
			return yield(changes, nil)
		}
		if failure := w.run(ctx); failure != nil {
			yield(FleetChanges{}, failure)
		}
	}
}

func newFleetChange(change *pb.FleetChange) FleetChange {
	return FleetChange{
		Device:   change.Device,
		Desired:  jsonObject(change.Desired),
		Reported: jsonObject(change.Reported),
		Labels:   jsonObject(change.Labels),
		Created:  change.Created,
		Deleted:  change.Deleted,
		Revision: change.Revision,
	}
}
