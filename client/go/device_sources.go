package holdfast

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// DeviceDefault is the value that a group gives a field of one device.
type DeviceDefault struct {
	Path    string // a JSON Pointer into Desired
	Value   json.RawMessage
	Group   string
	Rollout string // that gave the group this value, or else the group's name
	// Applies is false if the device has a value of its own, the field was unset, or the default is withheld.
	Applies bool
	// Problem says why the default is withheld, or why the device keeps it although no group gives it. Usually empty.
	Problem string
}

// SourceKind says who has decided a desired field.
type SourceKind string

// The kinds of a Source.
const (
	SourceNone     SourceKind = ""         // the device has no such field
	SourceOwn      SourceKind = "own"      // the device's own value
	SourceRollout  SourceKind = "rollout"  // a rollout has set or deleted the field, and its undo would revert that
	SourceGroup    SourceKind = "group"    // a group's default
	SourceFallback SourceKind = "fallback" // what the device had reported before it got a value that it has lost again
	SourceUnset    SourceKind = "unset"    // the field was unset, so that it gets no default
	SourceUnknown  SourceKind = "unknown"  // the document was read without its sources, or by the device itself
)

// Source is where a desired field comes from.
type Source struct {
	Kind SourceKind
	Name string // of the group or the rollout; empty for the other kinds
}

// GetDeviceWithSources reads the document of a device linearizably, with Defaults, Rollouts, Unset and Fallbacks. It
// costs more than GetDevice. The document is nil if there is none.
func (c *Client) GetDeviceWithSources(ctx context.Context, name string) (*Device, error) {
	if failure := checkText("the device's name", name); failure != nil {
		return nil, failure
	}
	k := deviceCall(name, false)
	k.level = Linearizable
	k.operation.Kind = &pb.Operation_GetDevice{GetDevice: &pb.DevicesGetRequest{Device: name}}
	if failure := c.do(ctx, k); failure != nil {
		return nil, failure
	}
	document := k.result.GetGetDevice().GetDocument()
	if document == nil {
		return nil, nil
	}
	device := newDevice(document)
	if document.Labels != nil { // A node hides the sources from the device itself, together with the labels.
		device.addSources(document)
	}
	return device, nil
}

func (d *Device) addSources(document *pb.DeviceDocument) {
	for _, each := range document.Defaults {
		d.Defaults = append(d.Defaults, DeviceDefault{
			Path:    each.Path,
			Value:   json.RawMessage(each.Value),
			Group:   each.Group,
			Rollout: each.Rollout,
			Applies: each.Applies,
			Problem: each.Problem,
		})
	}
	d.Rollouts, d.Unset, d.Fallbacks = maps.Clone(document.Rollouts), document.Unset, document.Fallbacks
	d.fields = map[string]bool{}
	for _, field := range document.Desired.GetFields() {
		d.fields[field.Path] = true
	}
}

// Source says where one desired field, such as "net/mtu", comes from. The path is a JSON Pointer, whose first slash may
// be left out. The kind is SourceUnknown unless the document is from GetDeviceWithSources.
func (d *Device) Source(path string) Source {
	pointer := "/" + strings.TrimPrefix(path, "/")
	inherited := slices.IndexFunc(d.Defaults, func(each DeviceDefault) bool { return each.Applies && each.Path == pointer })
	switch {
	case d.fields == nil:
		return Source{Kind: SourceUnknown}
	case inherited >= 0:
		return Source{SourceGroup, d.Defaults[inherited].Group}
	case slices.Contains(d.Fallbacks, pointer):
		return Source{Kind: SourceFallback}
	case d.Rollouts[pointer] != "":
		return Source{SourceRollout, d.Rollouts[pointer]}
	case d.fields[pointer]:
		return Source{Kind: SourceOwn}
	case slices.ContainsFunc(d.Unset, func(unset string) bool { return strings.HasPrefix(pointer+"/", unset+"/") }):
		return Source{Kind: SourceUnset}
	}
	return Source{Kind: SourceNone}
}
