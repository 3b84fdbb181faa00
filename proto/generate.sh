#!/bin/sh
# Regenerates the committed protobuf code; `git diff --exit-code` afterwards shows it was fresh.
# Run it with `make proto`, which installs the generator into the environment of $PYTHON.
set -eu
cd "$(dirname "$0")/.."
python="${PYTHON:-python3}"
plugins="$("$python" -c 'import sysconfig; print(sysconfig.get_path("scripts"))')"
PYTHONPATH="$("$python" -c 'import sys; print(sys.prefix)')/generator"
export PYTHONPATH
if [ ! -d "$PYTHONPATH/grpc_tools" ]; then
  echo "there is no generator in $PYTHONPATH; run 'make proto'" >&2
  exit 1
fi
# The folders below proto/ make the generated modules import each other as magnetar.wire.*.
PATH="$plugins:$PATH" "$python" -m grpc_tools.protoc \
  --proto_path=proto \
  --python_out=client --grpc_python_out=client --mypy_out=client --mypy_grpc_out=client \
  proto/magnetar/wire/broker.proto proto/magnetar/wire/messaging.proto
PATH="$plugins:$PATH" "$python" -m grpc_tools.protoc \
  --proto_path=proto --python_out=client --mypy_out=client proto/magnetar/entry/*.proto \
  proto/magnetar/wire/admin.proto
PATH="$plugins:$PATH" "$python" -m grpc_tools.protoc \
  --proto_path=proto --python_out=. --mypy_out=. proto/broker/protocols/*/*.proto \
  proto/broker/cluster/links/*.proto proto/broker/features/mqtt/*.proto
