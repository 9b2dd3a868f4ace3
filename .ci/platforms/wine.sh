# The part of the "windows" script that runs Wine, in the network namespace.
. "$(dirname "$0")/common.sh"
WINDOWS=$CACHE/windows

export WINELOADER=$WINDOWS/tools/usr/lib/wine/wine64 WINESERVER=$WINDOWS/tools/usr/lib/wine/wineserver64
export WINEPREFIX=$WINDOWS/prefix WINEPATH=Z:$WINDOWS/python/env/Library/bin WINEDEBUG=-all
export LD_LIBRARY_PATH=$WINDOWS/tools/usr/lib/x86_64-linux-gnu LC_ALL=C.UTF-8
# Wine must not offer to download .NET or a browser engine, add desktop menu entries, or wait in its debugger.
export WINEDLLOVERRIDES="mscoree,mshtml,winemenubuilder.exe,winedbg.exe="
unset DISPLAY

create_prefix() {
    mkdir -p "$1/drive_c/windows/system32"
    cp "$WINDOWS/tools/usr/x86_64-w64-mingw32/lib/zlib1.dll" "$1/drive_c/windows/system32"
}

# Under Wine, Python can only open its standard streams if they are pipes.
python() { : | "$WINELOADER" "$WINDOWS/python/env/python.exe" -u "$@" 2>&1 | cat; }

cached "$WINEPREFIX" create_prefix "$WINDOWS/tools/stamp"
"$WINESERVER" --persistent
# This stops only the processes of WINEPREFIX.
trap '"$WINESERVER" --kill' EXIT
# Wine's services start here, because they would otherwise inherit Python's pipes and keep them open.
"$WINELOADER" wineboot
"$WINELOADER" winecfg -v win10

cd "$WINDOWS/tree"
if [ $# -gt 0 ]; then
    python "$@"
    exit
fi
python "$CHECKOUT/.ci/smoke_test.py"
python "${PYTEST[@]}" tests/examples/test_windows.py tests/shutdown/test_{shut_down,unfinished_close}.py
# These are the folders of the release workflow's Windows job.
python "${PYTEST[@]}" -m "sample and not kafka" \
    tests/{protocol,compression,groups,cluster,producing,consuming,processing,share,metrics}
