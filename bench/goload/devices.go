package main

// Device documents through the Go package. A get also parses the settings, as a service would.

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"sync/atomic"

	"holdfast.invalid/holdfast"
)

// deviceClient keeps each value as a setting. A second setting makes every update a change.
type deviceClient struct {
	cache        *holdfast.Client
	suffix       string // of the names, so that each kind of document has its own devices
	wantsDesired bool
	updates      *atomic.Int64
}

func newDevices() client { return connectDevices("", false) }

func newDesired() client { return connectDevices("", true) }

// newReporting has documents of 20 settings with a report. The device lags behind in two of them.
func newReporting() client {
	c := connectDevices("-reporting", false)
	forEach(len(keys), func(ctx context.Context, place int) error {
		desired := map[string]any{"value": string(values[place])}
		for number := range 18 {
			desired[fmt.Sprintf("setting_%d", number)] = place + number
		}
		reported := maps.Clone(desired)
		reported["setting_0"] = -1
		_, err := c.cache.UpdateDevice(ctx, keys[place]+c.suffix, holdfast.DeviceUpdate{Desired: desired, Reported: reported})
		return err
	})
	return c
}

func connectDevices(suffix string, wantsDesired bool) deviceClient {
	c := deviceClient{cache: connectPackage(), suffix: suffix, wantsDesired: wantsDesired, updates: new(atomic.Int64)}
	forEach(len(keys), c.put)
	return c
}

func (c deviceClient) desired(ctx context.Context, name string) (*holdfast.Section, error) {
	if c.wantsDesired {
		return c.cache.GetDesired(ctx, name)
	}
	device, err := c.cache.GetDevice(ctx, name)
	if device == nil {
		return nil, err
	}
	return &device.Desired, nil
}

func (c deviceClient) get(ctx context.Context, place int) ([]byte, error) {
	desired, err := c.desired(ctx, keys[place]+c.suffix)
	if desired == nil {
		return nil, err
	}
	var settings struct{ Value string }
	err = json.Unmarshal(desired.JSON, &settings)
	return []byte(settings.Value), err
}

func (c deviceClient) put(ctx context.Context, place int) error {
	settings := map[string]any{"value": string(values[place]), "update": c.updates.Add(1)}
	_, err := c.cache.UpdateDevice(ctx, keys[place]+c.suffix, holdfast.DeviceUpdate{Desired: settings})
	return err
}
