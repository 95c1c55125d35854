<?php
// Queues the job in `?job=NUMBER`, and prints the release.
if (isset($_GET['job'])) {
    touch('/var/spool/jobs/' . (int) $_GET['job'] . '.new');
}
echo 'release ', file_get_contents('/app/release');
