<?php

// Uses the cluster client of phpredis: see the type library in libraries_test.go.

$seeds = array_map(fn (string $port): string => "127.0.0.1:$port", array_slice($argv, 1));

$serve = function (RedisCluster $client, string $request, string ...$keys): array {
    if ($request === 'set') {
        return array_filter($keys, fn (string $key): bool => $client->set($key, $key));
    }
    if ($request === 'get') {
        return array_map(fn (string $key): string => (string) $client->get($key), $keys);
    }
    $found = [];
    foreach ($client->_masters() as $master) {
        $cursor = null;
        do {
            array_push($found, ...($client->scan($cursor, $master, $keys[0], 100) ?: []));
        } while ($cursor > 0);
    }
    return $found;
};

$client = null;
while ($line = trim((string) fgets(STDIN))) {
    try {
        if (str_starts_with($line, 'scan')) {
            $client = null; // _masters() keeps listing a failed master, whose successor would be scanned twice
        }
        $client ??= new RedisCluster(null, $seeds, 2, 2);
        echo implode(' ', $serve($client, ...explode(' ', $line))), "\n";
    } catch (RedisClusterException $error) {
        echo 'error: ', $error->getMessage(), "\n";
        $client = null;
    }
}
