// Command writer uses pgx with pgxpool. See ../pools.py for the arguments and the output.
package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sys/unix"
)

const (
	pause = 100 * time.Millisecond
	retry = 20 * time.Millisecond
)

func main() {
	for job := range slices.Chunk(os.Args[1:], 4) {
		pool, err := open(job[2], job[1] == "documented")
		if err != nil {
			log.Fatal(err)
		}
		go repeat(job[0], pool, job[3])
	}
	select {}
}

func open(uri string, isDocumented bool) (*pgxpool.Pool, error) {
	config, err := pgxpool.ParseConfig(uri)
	if err != nil {
		return nil, err
	}
	if isDocumented {
		dialer := net.Dialer{
			KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second},
			Control: func(_, _ string, socket syscall.RawConn) error {
				return socket.Control(func(fd uintptr) {
					unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, 3000)
				})
			},
		}
		config.ConnConfig.DialFunc = dialer.DialContext
		config.ConnConfig.ConnectTimeout = 2 * time.Second
	}
	pool, err := pgxpool.NewWithConfig(context.Background(), config)
	if err != nil {
		return nil, err
	}
	// The pool of an application has idle connections, which a failover breaks too.
	for range config.MaxConns {
		if connection, err := pool.Acquire(context.Background()); err == nil {
			defer connection.Release()
		}
	}
	return pool, nil
}

func repeat(name string, pool *pgxpool.Pool, sql string) {
	for {
		var value string
		if err := pool.QueryRow(context.Background(), sql).Scan(&value); err != nil {
			fmt.Printf("%s %d error %q\n", name, time.Now().UnixMilli(), err)
			time.Sleep(retry)
		} else {
			fmt.Println(name, time.Now().UnixMilli(), "ok", value)
			time.Sleep(pause)
		}
	}
}
