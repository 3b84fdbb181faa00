name: Set up
description: Creates .venv, and installs the programs that tests need on a hosted Ubuntu runner.
inputs:
  system-packages:
    description: The argument of scripts/system-packages, or `none` for a job that needs only Python.
    default: none
  conda-program:
    description: A program to install from conda-forge.
    default: ""
runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
        cache: pip
        cache-dependency-path: constraints.txt
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: "25"
    - if: inputs.system-packages != 'none'
      uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache: false
    - if: inputs.system-packages != 'none'
      uses: actions/setup-node@v6
      with:
        node-version: "26"
    # The runner already has Maven, Chrome with chromedriver, Docker and Helm.
    # Ubuntu denies user namespaces by default. Chrome's sandbox and the tests' networks need them.
    - if: inputs.system-packages != 'none'
      shell: bash
      env:
        PACKAGES: ${{ inputs.system-packages }}
      run: |
        sudo env PATH="$PATH" scripts/system-packages "$PACKAGES"
        sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
    - if: inputs.conda-program != ''
      shell: bash
      env:
        PROGRAM: ${{ inputs.conda-program }}
      run: |
        "$CONDA/bin/conda" create --yes --quiet --prefix "$RUNNER_TEMP/conda" \
          --override-channels --channel conda-forge "$PROGRAM"
        sudo ln --symbolic "$RUNNER_TEMP/conda/bin/$PROGRAM" /usr/local/bin/
    - shell: bash
      run: make setup
