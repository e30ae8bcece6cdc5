package main

// Device documents through the Go package. A document has 13 settings, two of them nested, and a report of them.

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"sync/atomic"
	"time"

	"holdfast.invalid/holdfast"
)

func settingsOf(place int) json.RawMessage {
	return fmt.Appendf(nil, `{"name":%q,"owner":"%08x","firmware":"2.%d.1","mode":"eco","brightness":%d,"target_c":20.5,`+
		`"timezone":"Europe/Berlin","report_every_s":60,"child_lock":false,"schedule":{"on":"06:30","off":"22:15"},`+
		`"alarm_above":55,"updated_at":1780000000}`, keys[place], uint32(place)*2654435761, place%4, place%101)
}

// newPatch changes one setting.
func newPatch() json.RawMessage { return fmt.Appendf(nil, `{"updated_at":%d}`, time.Now().UnixMicro()) }

// valueIn returns the value that a get must return if the settings are those of the device, and otherwise the settings.
func valueIn(settings []byte, place int) []byte {
	if bytes.Contains(settings, []byte(keys[place])) {
		return values[place]
	}
	return settings
}

// deviceClient reads a device's settings, and changes one of them.
type deviceClient struct {
	reader, writer *holdfast.Client
	level          holdfast.Level
}

func newDevices() client { return connectDevices() }

func connectDevices() deviceClient {
	cache := connectPackage()
	return deviceClient{reader: cache, writer: cache}
}

func (c deviceClient) prepare() {
	if *fill {
		forEach(len(keys), func(ctx context.Context, place int) error {
			return c.update(ctx, place, holdfast.DeviceUpdate{Desired: settingsOf(place), Reported: settingsOf(place)})
		})
	}
}

func (c deviceClient) get(ctx context.Context, place int) ([]byte, error) {
	desired, err := c.reader.GetDesired(ctx, keys[place], c.level)
	if desired == nil {
		return nil, err
	}
	return valueIn(desired.JSON, place), err
}

func (c deviceClient) put(ctx context.Context, place int) error {
	return c.update(ctx, place, holdfast.DeviceUpdate{Desired: newPatch()})
}

func (c deviceClient) update(ctx context.Context, place int, update holdfast.DeviceUpdate) error {
	_, err := c.writer.UpdateDevice(ctx, keys[place], update)
	return err
}

// syncClient makes each put as a device would: with a sync that reports one setting.
type syncClient struct {
	deviceClient
	points []atomic.Value
}

func newSync() client { return syncClient{connectDevices(), make([]atomic.Value, len(keys))} }

// prepare gives each device its point, so that no measured sync is a device's first.
func (c syncClient) prepare() {
	c.deviceClient.prepare()
	forEach(len(keys), func(ctx context.Context, place int) error { return c.sync(ctx, place, nil) })
}

func (c syncClient) put(ctx context.Context, place int) error { return c.sync(ctx, place, newPatch()) }

func (c syncClient) sync(ctx context.Context, place int, report json.RawMessage) error {
	since, _ := c.points[place].Load().(string)
	answer, err := c.writer.SyncDevice(ctx, keys[place], holdfast.DeviceSync{Since: since, Reported: report})
	if err == nil {
		c.points[place].Store(answer.Point)
	}
	return err
}

// nearDeviceClient reads settings from a near cache. Each put is a report by another client.
type nearDeviceClient struct{ deviceClient }

func newNearDevices() client {
	return nearDeviceClient{deviceClient{connectNear(false), connectPackage(), nearLevel}}
}

func (c nearDeviceClient) put(ctx context.Context, place int) error {
	return c.update(ctx, place, holdfast.DeviceUpdate{Reported: newPatch()})
}
