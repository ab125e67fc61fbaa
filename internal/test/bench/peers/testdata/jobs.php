<?php

// A producer or worker of Laravel's queue: see queues.go.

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

while ($argv[1] === 'work') {
    $queue->pop()?->fire();
}
while (($line = fgets(STDIN)) !== false) {
    $queue->push('note', (int) $line);
    echo "job $line";
}
