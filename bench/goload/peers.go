package main

// etcd, PostgreSQL and Redis, each through its own client. Only the size of PostgreSQL's pool is not the default.
//
// No other file refers to this one, so `make lint-clients` can check the others without fetching and compiling etcd.

import (
	"context"
	"flag"
	"sync/atomic"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/redis/rueidis"
	etcd "go.etcd.io/etcd/client/v3"
)

var isSerializable = flag.Bool("serializable", false, "etcd: a member answers a get without asking the others")

func init() {
	clients["etcd"] = newEtcd
	clients["postgres"] = func() client { return connectPostgres() }
	clients["postgres-sync"] = newPostgresSync
	clients["redis"] = newRedis
}

type etcdClient struct {
	kv         etcd.KV
	getOptions []etcd.OpOption
}

func newEtcd() client {
	kv, err := etcd.New(etcd.Config{Endpoints: addresses()})
	check("connecting to etcd", err)
	made := etcdClient{kv: kv}
	if *isSerializable {
		made.getOptions = append(made.getOptions, etcd.WithSerializable())
	}
	return made
}

func (c etcdClient) get(ctx context.Context, place int) ([]byte, error) {
	answer, err := c.kv.Get(ctx, keys[place], c.getOptions...)
	if err != nil || len(answer.Kvs) == 0 {
		return nil, err
	}
	return answer.Kvs[0].Value, nil
}

func (c etcdClient) put(ctx context.Context, place int) error {
	if *batch > 1 {
		return c.putBatch(ctx, place)
	}
	_, err := c.kv.Put(ctx, keys[place], string(values[place]))
	return err
}

// putBatch writes keys that lie side by side, as the Python SDK's load does.
func (c etcdClient) putBatch(ctx context.Context, first int) error {
	var puts []etcd.Op
	for offset := range *batch {
		place := (first + offset) % len(keys)
		puts = append(puts, etcd.OpPut(keys[place], string(values[place])))
	}
	_, err := c.kv.Txn(ctx).Then(puts...).Commit()
	return err
}

// postgresClient keeps the documents of deviceClient as jsonb. It records no stamps for fields and recognizes no retry.
type postgresClient struct{ pool *pgxpool.Pool }

// connectPostgres opens 32 connections. The default of one for each core would leave few commits to share a sync.
func connectPostgres() postgresClient {
	url := "postgres://bench@" + addresses()[0] + "/postgres?sslmode=disable&pool_min_conns=32&pool_max_conns=32"
	pool, err := pgxpool.New(context.Background(), url)
	check("connecting to PostgreSQL", err)
	return postgresClient{pool}
}

func (c postgresClient) prepare() {
	if !*fill {
		return
	}
	const create = "CREATE TABLE devices (id text PRIMARY KEY, version bigint, desired jsonb, reported jsonb, labels jsonb)"
	_, err := c.pool.Exec(context.Background(), create)
	check("creating the table", err)
	forEach(len(keys), func(ctx context.Context, place int) error {
		const insert = "INSERT INTO devices VALUES ($1, 1, $2, $2, $3)"
		_, err := c.pool.Exec(ctx, insert, keys[place], settingsOf(place), labelsOf(place))
		return err
	})
	_, err = c.pool.Exec(context.Background(), "VACUUM ANALYZE devices")
	check("analyzing the table", err)
}

func (c postgresClient) get(ctx context.Context, place int) ([]byte, error) {
	var settings []byte
	err := c.pool.QueryRow(ctx, "SELECT desired FROM devices WHERE id = $1", keys[place]).Scan(&settings)
	return valueIn(settings, place), err
}

func (c postgresClient) put(ctx context.Context, place int) error {
	const update = "UPDATE devices SET desired = desired || $2, version = version + 1 WHERE id = $1 RETURNING version"
	return c.pool.QueryRow(ctx, update, keys[place], newPatch()).Scan(new(int64))
}

// postgresSyncClient stores a report with each put, and receives the settings if it has not seen their version.
type postgresSyncClient struct {
	postgresClient
	versions []atomic.Int64
}

func newPostgresSync() client {
	return postgresSyncClient{connectPostgres(), make([]atomic.Int64, len(keys))}
}

func (c postgresSyncClient) prepare() {
	c.postgresClient.prepare()
	forEach(len(keys), func(ctx context.Context, place int) error {
		var version int64
		err := c.pool.QueryRow(ctx, "SELECT version FROM devices WHERE id = $1", keys[place]).Scan(&version)
		c.versions[place].Store(version)
		return err
	})
}

func (c postgresSyncClient) put(ctx context.Context, place int) error {
	const update = "UPDATE devices SET reported = reported || $2 WHERE id = $1" +
		" RETURNING version, CASE WHEN version <> $3 THEN desired END"
	version := c.versions[place].Load()
	err := c.pool.QueryRow(ctx, update, keys[place], newPatch(), version).Scan(&version, new([]byte))
	c.versions[place].Store(version)
	return err
}

// redisClient uses rueidis, which pipelines concurrent calls as Holdfast's package does.
type redisClient struct{ rueidis.Client }

func newRedis() client {
	connected, err := rueidis.NewClient(rueidis.ClientOption{InitAddress: addresses()[:1], DisableCache: true})
	check("connecting to Redis", err)
	return redisClient{connected}
}

func (c redisClient) get(ctx context.Context, place int) ([]byte, error) {
	return c.Do(ctx, c.B().Get().Key(keys[place]).Build()).AsBytes()
}

func (c redisClient) put(ctx context.Context, place int) error {
	return c.Do(ctx, c.B().Set().Key(keys[place]).Value(rueidis.BinaryString(values[place])).Build()).Error()
}
