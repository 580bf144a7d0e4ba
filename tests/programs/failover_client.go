// redigo and its Sentinel and cluster companions with default settings.
// Arguments: MODE KEYS ADDRESS... See test_client_failover.py.
package main

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/FZambia/sentinel"
	"github.com/gomodule/redigo/redis"
	"github.com/mna/redisc"
)

func dial(address string) (redis.Conn, error) {
	return redis.Dial("tcp", address)
}

func nodePool(address string, _ ...redis.DialOption) (*redis.Pool, error) {
	return &redis.Pool{MaxIdle: 1, Dial: func() (redis.Conn, error) { return dial(address) }}, nil
}

func masterPool(addresses []string) *redis.Pool {
	sentinels := &sentinel.Sentinel{Addrs: addresses, MasterName: "mymaster", Dial: dial}
	return &redis.Pool{
		MaxIdle: 1,
		Dial: func() (redis.Conn, error) {
			address, err := sentinels.MasterAddr()
			if err != nil {
				return nil, err
			}
			return dial(address)
		},
		TestOnBorrow: func(connection redis.Conn, _ time.Time) error {
			if !sentinel.TestRole(connection, "master") {
				return errors.New("not a master")
			}
			return nil
		},
	}
}

func connections(mode string, addresses []string) func() redis.Conn {
	switch mode {
	case "sentinel":
		return masterPool(addresses).Get
	case "cluster":
		cluster := &redisc.Cluster{StartupNodes: addresses, CreatePool: nodePool}
		if err := cluster.Refresh(); err != nil {
			panic(err)
		}
		return func() redis.Conn { return must(redisc.RetryConn(cluster.Get(), 3, 100*time.Millisecond)) }
	default:
		return must(nodePool(addresses[0])).Get
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	get, keys := connections(os.Args[1], os.Args[3:]), must(strconv.Atoi(os.Args[2]))
	for number := 0; ; number++ {
		connection := get()
		if _, err := redis.Int(connection.Do("RPUSH", fmt.Sprint("numbers:", number%keys), number)); err != nil {
			fmt.Println("error", number, err)
		} else {
			fmt.Println("ok", number)
		}
		connection.Close()
		time.Sleep(20 * time.Millisecond)
	}
}
