<?php
// Predis and phpredis with default settings. Arguments: LIBRARY MODE KEYS ADDRESS... See test_client_failover.py.
[, $library, $mode, $keys] = $argv;
$addresses = array_slice($argv, 4);

function predis(string $mode, array $addresses): Predis\Client
{
    require_once "Predis/Autoloader.php";
    Predis\Autoloader::register();
    $urls = array_map(fn($address) => "tcp://$address", $addresses);
    return match ($mode) {
        "standalone" => new Predis\Client($urls[0]),
        "sentinel" => new Predis\Client($urls, ["replication" => "sentinel", "service" => "mymaster"]),
        "cluster" => new Predis\Client($urls, ["cluster" => "redis"]),
    };
}

function phpredis(string $mode, array $addresses): Redis|RedisCluster
{
    if ($mode == "cluster") {
        return new RedisCluster(null, $addresses);
    }
    $client = new Redis();
    $client->connect(...($mode == "sentinel" ? master($addresses) : explode(":", $addresses[0])));
    return $client;
}

// RedisSentinel only sends commands to one Sentinel; trying the others is left to the application.
function master(array $addresses): array
{
    foreach ($addresses as $address) {
        [$host, $port] = explode(":", $address);
        try {
            $sentinel = version_compare(phpversion("redis"), "6", "<")
                ? new RedisSentinel($host, $port)
                : new RedisSentinel(["host" => $host, "port" => (int) $port]);
            if ($master = $sentinel->getMasterAddrByName("mymaster")) {
                return $master;
            }
        } catch (RedisException) {
            continue;
        }
    }
    throw new RedisException("no Sentinel names a master");
}

for ($number = 0; ; $number++) {
    $key = "numbers:" . $number % $keys;
    try {
        $client ??= $library($mode, $addresses);
        $client->llen($key);
        // phpredis returns false for some error replies.
        echo $client->rpush($key, $number) ? "ok $number\n" : "error $number {$client->getLastError()}\n";
    } catch (RedisException | RedisClusterException | Predis\PredisException $error) {
        echo "error $number {$error->getMessage()}\n";
        // A Redis object stays closed once it has failed to reconnect. The other clients must recover by themselves.
        if (($client ?? null) instanceof Redis) {
            $client = null;
        }
    }
    usleep(20_000);
}
