<?php
// Uses the cache of Laravel with its stock database 1. It swallows errors, so each step looks at its effect.
// The argument is the port.

require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Redis/autoload.php';

use Illuminate\Cache\{RateLimiter, RedisStore, Repository};
use Illuminate\Redis\RedisManager;

function expect($found, $expected): void
{
    $found === $expected or throw new Exception(json_encode(compact('found', 'expected')));
}

$redis = new RedisManager(null, 'phpredis', [
    'options' => ['prefix' => 'laravel_database_'],
    'cache' => ['host' => '127.0.0.1', 'port' => $argv[1], 'database' => 1],
]);
$cache = new Repository(new RedisStore($redis, 'laravel_cache', 'cache'));
$pages = array_combine(range('a', 't'), range('A', 'T'));
expect($cache->putMany($pages, 3600), true);
expect($cache->many(array_keys($pages)), $pages);
expect([$cache->add('a', 'x', 3600), $cache->add('new', 'x', 3600), $cache->increment('visits', 2)], [false, true, 2]);
$lock = $cache->lock('report', 3600);
expect([$lock->get(), $cache->lock('report', 3600)->get(), $lock->release()], [true, false, true]);
$limiter = new RateLimiter($cache);
expect([$limiter->hit('login', 3600), $limiter->hit('login', 3600), $limiter->tooManyAttempts('login', 2)], [1, 2, true]);
$cache->clear();
expect(array_filter($cache->many(array_keys($pages))), []);
echo 'ok';
