name: Set up
description: Creates .venv, and installs the programs that tests need on a hosted Ubuntu runner.
inputs:
  python:
    description: The version of Python.
    default: "3.11"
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
        python-version: ${{ inputs.python }}
        cache: pip
        cache-dependency-path: constraints.txt
    # Ubuntu's Go is too old for the clients that the tests build.
    - if: inputs.system-packages != 'none'
      uses: actions/setup-go@v6
      with:
        go-version: stable
        cache: false
    # The runner already has Java 17, Maven, Node, Chrome with chromedriver, Docker and Helm.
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
      env:
        VERSION: ${{ inputs.python }}
      run: make setup PYTHON="python$VERSION"
