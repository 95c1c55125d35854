<?php
// Marks each queued job with the release that this worker was started from.
$release = trim(file_get_contents('/app/release'));
if ($release === 'broken') {
    exit(1);
}
while (true) {
    foreach (glob('/var/spool/jobs/*.new') as $job) {
        @rename($job, substr($job, 0, -4) . ".done-by-$release");
    }
    usleep(100000);
}
