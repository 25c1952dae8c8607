#!/bin/sh
# Installs or upgrades Baton components from this archive, in the same way as the Debian and Red Hat packages.
set -eu
usage='usage: ./install.sh [--remove] PART...
  PART  command, agent or coordinator'
cd "$(dirname "$0")"
umask 022
root=${DPKG_ROOT:-}

remove=''
[ "${1:-}" != --remove ] || { remove=yes && shift; }
[ $# -gt 0 ] || { echo "$usage" >&2 && exit 2; }
for part; do
    case $part in
    command | agent | coordinator) ;;
    -h | --help) echo "$usage" && exit ;;
    *) echo "$usage" >&2 && exit 2 ;;
    esac
done

# A full disk or Ctrl-C must leave the previous version intact.
files=''
clean() { for file in $files; do rm -f "$root$file.baton-new"; done; }
trap clean EXIT
trap 'exit 1' HUP INT TERM

# Runs a maintainer script, as a package manager would. The CLI has only a postinst.
script() { [ ! -x "scripts/$package/$1" ] || "scripts/$package/$1" "$2"; }

for part; do
    package=baton-$part
    [ "$part" != command ] || package=baton
    files=$(cd "packages/$package" && find . -type f | sed 's|^\.||')
    if [ -n "$remove" ]; then
        script prerm remove
        for file in $files; do rm -f "$root$file"; done
        [ "$part" != agent ] || rm -f "$root/etc/init.d/baton-agent"
        script postrm remove
        echo "$package is removed"
        continue
    fi
    # Remove leftovers of an interrupted installation.
    clean
    for file in $files; do
        mode=644
        [ ! -x "packages/$package$file" ] || mode=755
        case $file in
        # Keep existing configuration files, which the administrator may have edited.
        /etc/*) [ ! -e "$root$file" ] || continue ;;
        esac
        install -D -m "$mode" "packages/$package$file" "$root$file.baton-new"
    done
    # All files are written; only renames remain.
    for file in $files; do
        [ ! -e "$root$file.baton-new" ] || mv -f "$root$file.baton-new" "$root$file"
    done
    # Install the init script on hosts without systemd.
    if [ "$part" = agent ] && [ ! -d "$root/run/systemd/system" ] && [ -d "$root/etc/init.d" ]; then
        install -m 755 baton-agent.init "$root/etc/init.d/baton-agent"
        echo "systemd not found: start the agent with \"service baton-agent start\", and enable it at boot with update-rc.d or chkconfig"
    fi
    script postinst configure
    echo "$package is installed"
done
