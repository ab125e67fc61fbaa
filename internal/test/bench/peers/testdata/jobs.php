<?php

// A producer or worker of Laravel's queue: see queues.go, and queues_backlog.go for the other roles.

declare(strict_types=1);

use Illuminate\Contracts\Queue\Job;
use Illuminate\Queue\Capsule\Manager;
use Illuminate\Redis\RedisManager;

require 'Illuminate/Queue/autoload.php';
require 'Illuminate/Redis/autoload.php';

$manager = new Manager();
$app = $manager->getContainer();
$server = ['host' => '127.0.0.1', 'port' => (int) $argv[2]];
$app->instance('redis', new RedisManager($app, 'phpredis', ['default' => $server]));
$app->instance('note', new class {
    public function fire(Job $job, int $number): void
    {
        echo "job $number\n";
        $job->delete();
    }
});
$manager->addConnection(['driver' => 'redis', 'queue' => 'default', 'retry_after' => 15, 'block_for' => 2]);
$queue = $manager->getConnection();

if (!in_array($argv[1], ['work', 'produce'], true)) {
    echo "job begins\n";
    for ($i = 0; $argv[1] === 'fill' && $i < getenv('JOBS'); $i += 1000) {
        $connection = $queue->getConnection();
        $queue->later(-5, 'note', bin2hex(random_bytes(400)));
        $job = $connection->zrange('queues:default:delayed', 0, 0)[0];
        $copy = fn (int $n): string => str_replace('"attempts"', "\"copy\":$n,\"attempts\"", $job);
        $copies = array_map($copy, range($i + 1, $i + 999));
        $connection->zadd('queues:default:delayed', array_fill_keys($copies, time() - 1));
    }
    if ($argv[1] === 'due') {
        $queue->pop() ?? exit(1);
    } elseif ($argv[1] === 'empty') {
        $queue->clear('default');
    }
    exit("job {$queue->size()}\n");
}
while ($argv[1] === 'work') {
    $queue->pop()?->fire();
}
while (($line = fgets(STDIN)) !== false) {
    $queue->push('note', (int) $line);
    echo "job $line";
}
