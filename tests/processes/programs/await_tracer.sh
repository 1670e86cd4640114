#!/bin/sh
# Runs $TRACED_PROGRAM in this process once strace has attached to it, so that a test can inject a fault into the first system calls.
while grep -q '^TracerPid:[[:space:]]*0$' "/proc/$$/status"; do sleep 0.05; done
exec "$TRACED_PROGRAM" "$@"
