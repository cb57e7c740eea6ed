name: Keep logs
description: Uploads the logs of failed tests' replicas, and the logs in the tests' temporary directories.
runs:
  using: composite
  steps:
    # As root, because some jobs run their tests as root. With --tmpfs, pytest's directories are in /dev/shm.
    - run: |
        sudo mkdir -p build/test-logs
        sudo find /tmp /dev/shm -path '*/pytest-of-*' -type f \( -name log -o -name '*.log' \) -size -20M -print0 |
          sudo tar --null --files-from=- --create --gzip --file=build/test-logs/temporary.tar.gz || true
      shell: bash
    - uses: actions/upload-artifact@v7
      with:
        name: logs-${{ github.job }}-${{ strategy.job-index }}-${{ github.run_attempt }}
        path: build/test-logs
        retention-days: 14
