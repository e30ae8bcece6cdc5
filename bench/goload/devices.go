package main

// Device documents through the Go package. A document has 19 settings, a report of them, and two labels.

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"holdfast.invalid/holdfast"
)

var scenes = flag.Int("scenes", 0, "devices: scenes, of five settings each, that enlarge a document")

// settingsOf returns about 420 bytes, and 80 more for each scene. The values differ between devices.
func settingsOf(place int) json.RawMessage {
	draw := rand.New(rand.NewPCG(uint64(place), 0))
	zone := []string{"Europe/Oslo", "Europe/Lisbon", "America/Denver", "Asia/Seoul"}[draw.IntN(4)]
	settings := fmt.Appendf(nil, `{"name":%q,"account":"%016x","firmware":"3.%d.%d","mode":"eco","brightness":%d,`+
		`"volume":%d,"target_celsius":%d,"child_lock":false,"report_interval_s":%d,"log_level":"warning",`+
		`"wifi":{"ssid":"home-%06x","channel":%d},"quiet_hours":{"from":%d,"until":%d},"updated_at":%d,`+
		`"time_zone":%q,"locale":"en_US","ntp_server":"ntp%d.example.com","update_channel":"stable"`,
		keys[place], draw.Uint64(), draw.IntN(5), draw.IntN(10), draw.IntN(101), draw.IntN(11), 15+draw.IntN(12),
		30<<draw.IntN(5), draw.IntN(1<<24), 1+draw.IntN(13), 18+draw.IntN(6), draw.IntN(9), 1790000000+draw.IntN(1<<24),
		zone, place%100)
	for scene := range *scenes {
		settings = fmt.Appendf(settings, `,"scene_%02d":{"at":"%02d:%02d","days":%d,"colour":"#%06x","brightness":%d,"fade_s":%d}`,
			scene, draw.IntN(24), draw.IntN(60), draw.IntN(128), draw.IntN(1<<24), draw.IntN(101), draw.IntN(60))
	}
	return append(settings, '}')
}

func labelsOf(place int) json.RawMessage {
	return fmt.Appendf(nil, `{"site":"site-%d","model":"m%d"}`, place%100, place%7)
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

// restAfterFill lets the nodes train a dictionary and compress the documents, which would count against the first row.
const restAfterFill = 8 * time.Second

func (c deviceClient) prepare() {
	if *fill {
		forEach(len(keys), func(ctx context.Context, place int) error {
			settings := settingsOf(place)
			return c.update(ctx, place, holdfast.DeviceUpdate{Desired: settings, Reported: settings, Labels: labelsOf(place)})
		})
		time.Sleep(restAfterFill)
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
	config := packageConfig()
	config.NearCache = &holdfast.NearCache{Prefixes: []string{"device/"}}
	reader, err := holdfast.Connect(config)
	check("connecting to Holdfast", err)
	return nearDeviceClient{deviceClient{reader, connectPackage(), holdfast.Bounded(time.Second)}}
}

func (c nearDeviceClient) put(ctx context.Context, place int) error {
	return c.update(ctx, place, holdfast.DeviceUpdate{Reported: newPatch()})
}
