<?php
// Predis in Sentinel mode. See `SentinelPrograms` in test_sentinel_clients.py.
require "Predis/Autoloader.php";
Predis\Autoloader::register();

$sentinels = array_map(fn($address) => "tcp://$address", explode(",", getenv("SENTINELS")));
$parameters = array_filter(["password" => getenv("PASSWORD")]);
$client = new Predis\Client($sentinels, ["replication" => "sentinel", "service" => "mymaster", "parameters" => $parameters]);

// Reads before the first write go to a replica, whose role Predis checks.
$client->get("key");
for ($number = 0; ; $number++) {
    try {
        $client->rpush("numbers", [$number]);
        echo "ok $number\n";
    } catch (Predis\PredisException $error) {
        echo "error $number {$error->getMessage()}\n";
    }
    usleep(20_000);
}
