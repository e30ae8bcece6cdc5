package holdfast

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// The names of spans and metrics are listed in docs/reference/telemetry.md.
const (
	scopeName       = "holdfast"
	resultAttribute = attribute.Key("holdfast.cache.result")
	prefixAttribute = attribute.Key("holdfast.cache.prefix")
	maxTraceBytes   = 512
	maxFrameTraces  = 128 // Nodes ignore any others.
)

var durationBuckets = metric.WithExplicitBucketBoundaries(0.0005, 0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10)

// traceHeaders are those of W3C Trace Context. They are empty unless the call is traced.
type traceHeaders struct {
	parent, state string
}

// background is the context key of the client's own work, which has neither spans nor durations.
type background struct{}

func (c *Client) logger() *slog.Logger { return cmp.Or(c.config.Logger, slog.Default()) }

type telemetry struct {
	tracer        trace.Tracer
	namespace     attribute.KeyValue
	callDuration  metric.Float64Histogram
	loadDuration  metric.Float64Histogram
	cacheRequests metric.Int64Counter
	observer      metric.Registration
	operations    sync.Map // of *operationOptions, by name
}

// operationOptions are built once, because that costs more than recording a call.
type operationOptions struct {
	spanName string
	span     []trace.SpanStartOption
	metric   []metric.RecordOption
}

func newTelemetry(c *Client) *telemetry {
	meter := cmp.Or(c.config.MeterProvider, otel.GetMeterProvider()).Meter(scopeName)
	seconds := metric.WithUnit("s")
	t := &telemetry{
		tracer:        cmp.Or(c.config.TracerProvider, otel.GetTracerProvider()).Tracer(scopeName),
		namespace:     attribute.String("db.namespace", c.config.namespace()),
		callDuration:  handled(meter.Float64Histogram("db.client.operation.duration", seconds, durationBuckets)),
		loadDuration:  handled(meter.Float64Histogram("holdfast.cache.load.duration", seconds, durationBuckets)),
		cacheRequests: handled(meter.Int64Counter("holdfast.cache.requests")),
	}
	pending := handled(meter.Int64ObservableUpDownCounter("holdfast.cache.pending_invalidations"))
	requests := handled(meter.Int64ObservableCounter("holdfast.near_cache.requests"))
	size := handled(meter.Int64ObservableUpDownCounter("holdfast.near_cache.size", metric.WithUnit("By")))
	proofAge := handled(meter.Float64ObservableGauge("holdfast.near_cache.proof_age", seconds))
	t.observer = handled(meter.RegisterCallback(func(_ context.Context, o metric.Observer) error {
		o.ObserveInt64(pending, int64(c.invalidations.count()), t.with())
		if n := c.near; n != nil {
			o.ObserveInt64(requests, n.hits.Load(), t.with(resultAttribute.String("hit")))
			o.ObserveInt64(requests, n.misses.Load(), t.with(resultAttribute.String("miss")))
			o.ObserveInt64(size, int64(n.entries.WeightedSize()), t.with())
			for _, w := range n.watches {
				if provenAt := w.proof.Load().time(); !provenAt.IsZero() {
					o.ObserveFloat64(proofAge, elapsed(provenAt, time.Now()).Seconds(), t.with(prefixLabel(w.prefix)))
				}
			}
		}
		return nil
	}, pending, requests, size, proofAge))
	return t
}

// handled passes an error to OpenTelemetry's handler. The instrument is usable all the same.
func handled[T any](instrument T, err error) T {
	if err != nil {
		otel.Handle(err)
	}
	return instrument
}

func prefixLabel(prefix string) attribute.KeyValue {
	return prefixAttribute.String(strings.ToValidUTF8(prefix, "?"))
}

func (t *telemetry) with(attributes ...attribute.KeyValue) metric.MeasurementOption {
	return metric.WithAttributes(append(attributes, t.namespace)...)
}

func (t *telemetry) close() {
	if t.observer != nil {
		handled(t.observer, t.observer.Unregister())
	}
}

func (t *telemetry) optionsOf(name string) *operationOptions {
	if known, ok := t.operations.Load(name); ok {
		return known.(*operationOptions)
	}
	attributes := []attribute.KeyValue{
		attribute.String("db.system.name", "holdfast"), attribute.String("db.operation.name", name), t.namespace,
	}
	options := &operationOptions{
		spanName: "holdfast." + name,
		span:     []trace.SpanStartOption{trace.WithSpanKind(trace.SpanKindClient), trace.WithAttributes(attributes...)},
		metric:   []metric.RecordOption{metric.WithAttributes(attributes...)},
	}
	t.operations.Store(name, options)
	return options
}

// observe runs a call inside its span, and records its duration.
func (t *telemetry) observe(ctx context.Context, k *call, run func(context.Context, *call) *Error) *Error {
	if ctx.Value(background{}) != nil {
		return run(ctx, k)
	}
	options := t.optionsOf(k.operationName())
	ctx, span := t.tracer.Start(ctx, options.spanName, options.span...)
	defer span.End()
	if id := span.SpanContext(); id.IsSampled() {
		k.trace = traceHeaders{fmt.Sprintf("00-%s-%s-01", id.TraceID(), id.SpanID()), id.TraceState().String()}
	}
	failure := run(ctx, k)
	if seconds := time.Since(k.began).Seconds(); failure == nil {
		t.callDuration.Record(ctx, seconds, options.metric...)
	} else {
		t.callDuration.Record(ctx, seconds, options.metric[0], metric.WithAttributes(markFailed(span, failure)...))
	}
	return failure
}

// markFailed returns the attribute error.type if err is a failure. Messages are left out, because they may name keys.
func markFailed(span trace.Span, err error) []attribute.KeyValue {
	if err == nil || errors.Is(err, ErrNotFound) {
		return nil
	}
	kind := fmt.Sprintf("%T", err)
	if failure, ok := errors.AsType[*Error](err); ok {
		kind = strings.TrimPrefix(failure.Reason.String(), "REASON_")
	}
	attributes := []attribute.KeyValue{attribute.String("error.type", kind)}
	span.SetAttributes(attributes...)
	span.SetStatus(codes.Error, kind)
	return attributes
}

func (k *call) operationName() string {
	switch k.operation.Kind.(type) {
	case *pb.Operation_Get:
		return "get"
	case *pb.Operation_Put:
		return "put"
	case *pb.Operation_Delete:
		return "delete"
	case *pb.Operation_Increment:
		return "increment"
	case *pb.Operation_Touch:
		return "touch"
	case *pb.Operation_Txn:
		return "txn"
	case *pb.Operation_GetDevice:
		return "get_device"
	case *pb.Operation_UpdateDevice:
		return "update_device"
	case *pb.Operation_DeleteDevice:
		return "delete_device"
	case *pb.Operation_SyncDevice:
		return "sync_device"
	}
	return k.name
}

// The values of holdfast.cache.result.
const (
	cacheHit    = "hit"
	cacheMiss   = "miss"
	cacheBypass = "bypass"
	cacheError  = "error"
)

// cacheTelemetry adds the attributes of one Cache.
type cacheTelemetry struct {
	*telemetry
	prefix   attribute.KeyValue
	byResult map[string][]metric.AddOption
}

func (t *telemetry) ofCache(prefix string) cacheTelemetry {
	of := cacheTelemetry{telemetry: t, prefix: prefixLabel(prefix), byResult: map[string][]metric.AddOption{}}
	for _, result := range []string{cacheHit, cacheMiss, cacheBypass, cacheError} {
		of.byResult[result] = []metric.AddOption{t.with(of.prefix, resultAttribute.String(result))}
	}
	return of
}

func (t cacheTelemetry) count(ctx context.Context, result string) {
	t.cacheRequests.Add(ctx, 1, t.byResult[result]...)
}

func (t cacheTelemetry) start(ctx context.Context, name string) (context.Context, trace.Span) {
	return t.tracer.Start(ctx, "holdfast."+name, trace.WithAttributes(t.namespace, t.prefix))
}

func (t cacheTelemetry) end(ctx context.Context, span trace.Span, result string, err error) {
	t.count(ctx, result)
	span.SetAttributes(resultAttribute.String(result))
	markFailed(span, err)
	span.End()
}

func (t cacheTelemetry) endLoad(ctx context.Context, span trace.Span, began time.Time, err error) {
	t.loadDuration.Record(ctx, time.Since(began).Seconds(), t.with(append(markFailed(span, err), t.prefix)...))
	span.End()
}
