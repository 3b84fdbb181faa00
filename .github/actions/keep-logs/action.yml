name: Keep logs
description: Uploads a job's output with its failed seeds, its findings, and the logs of its servers.
inputs:
  name:
    description: The name of the artifact.
    required: true
runs:
  using: composite
  steps:
    # An archive, because some files belong to root and some names are not allowed in an artifact.
    - shell: bash
      run: |
        shopt -s nullglob
        mkdir --parents build
        # shellcheck disable=SC2024  # the archive is to belong to the runner
        sudo find build "$RUNNER_TEMP"/*.log /tmp/pytest-of-* -type f -size -50M \
          \( -name '*.log' -o -path 'build/differential/*' -o -path 'build/interop/*' \) -print0 \
          | sudo tar --create --gzip --null --files-from - >"$RUNNER_TEMP/logs.tar.gz"
    - uses: actions/upload-artifact@v6
      with:
        name: ${{ inputs.name }}
        path: ${{ runner.temp }}/logs.tar.gz
        retention-days: 14
