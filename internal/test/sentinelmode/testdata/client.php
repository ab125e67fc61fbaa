<?php

// Uses phpredis or Predis in Sentinel mode: see the type library in libraries_test.go.

[$library, $role] = array_slice($argv, 1, 2);
$ports = array_map('intval', array_slice($argv, 3));

// phpredis only has the commands of a Sentinel, so applications and frameworks have this loop.
$phpredis = function () use ($role, $ports): Redis {
    foreach ($ports as $port) {
        try {
            $sentinel = new RedisSentinel('127.0.0.1', $port, 1, null, 0, 1);
            if ($role === 'master') {
                [$host, $number] = $sentinel->getMasterAddrByName('mymaster');
            } else {
                ['ip' => $host, 'port' => $number] = $sentinel->slaves('mymaster')[0];
            }
            $client = new Redis();
            $client->connect($host, (int) $number, 1, null, 0, 1);
            return $client;
        } catch (RedisException $error) {
            continue;
        }
    }
    throw $error;
};

$predis = function () use ($ports): Predis\Client {
    require_once 'Predis/autoload.php';
    $sentinels = array_map(fn (int $port): string => "tcp://127.0.0.1:$port?timeout=1&read_write_timeout=1", $ports);
    $parameters = ['timeout' => 1, 'read_write_timeout' => 1];
    $options = ['replication' => 'sentinel', 'service' => 'mymaster', 'parameters' => $parameters];
    return new Predis\Client($sentinels, $options);
};

$client = null;
while ($key = trim((string) fgets(STDIN))) {
    try {
        $client ??= $library === 'predis' ? $predis() : $phpredis();
        $reply = $role === 'master' ? $client->set($key, '1') : $client->get($key);
        echo $reply === true ? 'OK' : $reply, "\n";
    } catch (Exception $error) {
        echo $error->getMessage(), "\n";
        $client = $library === 'predis' ? $client : null;
    }
}
