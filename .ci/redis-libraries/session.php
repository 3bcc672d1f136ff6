<?php
// Counts the visits of one session, with the session handler of phpredis and its lock. The argument is the port.

// A lock that the run before has not released gives only a notice or a warning.
set_error_handler(fn($level, $message) => throw new ErrorException($message));
ini_set('session.save_handler', 'redis');
ini_set('session.save_path', "tcp://127.0.0.1:$argv[1]");
ini_set('redis.session.locking_enabled', '1');
session_id('ann');
session_start();
$visits = $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1;
session_write_close();
echo $visits;
