#!/usr/bin/env bash
# Lists the flags and configuration keys of all releases of etcd 3.4 to 3.7, including those that `etcd --help` omits.
#   ci/etcd/flags.sh ETCD-REPOSITORY >node/tests/etcd/flags.txt
# ETCD-REPOSITORY is a clone of etcd with its tags. node/tests/etcd_flags.rs checks that Quorate accepts the whole list.
set -euo pipefail
repository=${1:?usage: ci/etcd/flags.sh ETCD-REPOSITORY}

# Prints a source file of the release $tag. Since 3.5, the server is in a subdirectory.
source_of() { git -C "$repository" show "$tag:server/$1" 2>/dev/null || git -C "$repository" show "$tag:$1"; }

echo "# Written by ci/etcd/flags.sh. Columns: where etcd takes the name, the name, and the Go type of its value."
for tag in $(git -C "$repository" tag --list 'v3.[4-7].*' | grep -v -- -); do
  { source_of etcdmain/config.go && source_of embed/config.go; } | perl -0777 -ne '
    print "flag $2 ", lc($1 || "string"), "\n"
      while /fs\.(\w*)Var\(\s*(?:&[^,]+|flags\.\w+\([^\n]*?\)|cfg\.[\w.()]+),\s*"([a-z0-9-]+)"/g;
    print "flag $1 string\n" if /ServerFeatureGateFlagName = "(.+)"/;
    print map { "flag $_ bool\n" } $1 =~ /"(.+)"/g if /ignored = \[\]string\{(.*?)\}/s;
    while (/^type (\w+) struct \{(.*?)^\}/msg) {
      my @sections = $1 eq "securityConfig" ? ("client-transport-security.", "peer-transport-security.") : ("");
      my $fields = $2;
      while ($fields =~ /^\s*\w+\s+(?:time\.)?((?:\[\])?(?:string|bool|u?int\d*|Duration))\s+`json:"([a-z][^",]*)/mg) {
        print "key $_$2 ", lc($1), "\n" for @sections;
      }
    }'
  for command in gateway grpc-proxy; do
    source_of "etcdmain/${command/-/_}.go" |
      command=$command perl -ne 'print "$ENV{command} $2 ", lc($1), "\n" if /Flags\(\)\.(\w+)Var\([^,]*, "([^"]+)/'
  done
done | LC_ALL=C sort --unique
