# shellcheck shell=bash
# The recipes of ci/apps/certificates.py. They write a CA to ca.crt and ca.key, and a server's certificate to own.crt.

# Variables that a row may set.
key=(ec -pkeyopt ec_paramgen_curve:P-256) signing=()

# sign NAME ISSUER [EXTENSION...]: writes NAME.crt and NAME.key with OpenSSL.
sign() {
  local flags=(-CA "$2.crt" -CAkey "$2.key" -set_serial "1$RANDOM$RANDOM")
  [ "$1" != "$2" ] || flags=(-key "$1.key")
  printf '%s\n' "${@:3}" >extensions
  [ $# -eq 2 ] || flags+=(-extfile extensions)
  openssl req -new -newkey "${key[@]}" -nodes -keyout "$1.key" -utf8 -subj "/O=Bücher/CN=$1" -out request
  openssl x509 -req -in request -days 90 "${flags[@]}" "${signing[@]}" -out "$1.crt"
}

# authority NAME ISSUER [EXTENSION...]: writes a CA, and appends its issuer's chain to the file.
authority() {
  sign "$1" "$2" basicConstraints=critical,CA:true keyUsage=critical,keyCertSign,cRLSign "${@:3}"
  [ "$1" = "$2" ] || cat "$2.crt" >>"$1.crt"
}

# server [EXTENSION...]
server() { sign own ca subjectAltName=DNS:m.corp.test extendedKeyUsage=serverAuth "$@"; }

# with_cfssl ALGORITHM SIZE
with_cfssl() {
  local request='"names": [{"O": "etcd"}], "key": {"algo": "'$1'", "size": '$2'}'
  cfssl gencert -initca - <<<"{\"CN\": \"ca\", $request}" | cfssljson -bare ca
  cfssl gencert -ca ca.pem -ca-key ca-key.pem -hostname m.corp.test - <<<"{\"CN\": \"m\", $request}" | cfssljson -bare own
  mv ca.pem ca.crt
  mv ca-key.pem ca.key
  mv own.pem own.crt
}

# with_kubeadm ALGORITHM. The explicit version keeps kubeadm from looking up the latest release.
with_kubeadm() {
  cat >kubeadm.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 192.0.2.1}
nodeRegistration: {name: m, criSocket: "unix://$PWD/unused.sock"}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(kubeadm version -o short)
certificatesDir: $PWD
encryptionAlgorithm: $1
END
  kubeadm init phase certs etcd-ca --config kubeadm.yaml
  kubeadm init phase certs etcd-server --config kubeadm.yaml
  mv etcd/ca.* .
  mv etcd/server.crt own.crt
}
