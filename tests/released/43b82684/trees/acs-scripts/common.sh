# shellcheck shell=sh
# Definitions that the shell scripts in this directory share. The tree sets the environment variables.
# shellcheck disable=SC2034

fail() {
    echo "${0##*/}: $*" >&2
    exit 1
}

# Prints the comment at the top of the script, and exits with ACS's code for bad arguments.
usage() {
    sed -n '2,/^[^#]/s/^# \{0,1\}//p' "$0" >&2
    exit 43
}

# Binds the name $1 in the naming service to the reference in the file $2.
bind_name() {
    "$ACE_ROOT/bin/tao_nsadd" --ns "$naming" --rebind --name "$1" --ior "$(cat "$2")"
}

# ACS compares addresses as text, so a host name must be resolved.
case $ACS_HOST in
    *[!0-9.]*) address=$(python3 -ISc 'import socket, sys; print(socket.gethostbyname(sys.argv[1]))' "$ACS_HOST") ;;
    *) address=$ACS_HOST ;;
esac || fail "cannot find the address of $ACS_HOST; set ACS_HOST in acs.env"

run=$ACS_TMP/ACS_INSTANCE.$ACS_INSTANCE
naming=corbaloc::$address:$((3001 + 100 * ACS_INSTANCE))/NameService
