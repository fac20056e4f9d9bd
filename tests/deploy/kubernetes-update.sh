#!/usr/bin/env bash
# Updates a cluster from the manifests of 0.4.0, with a real API server and its controllers, and then repairs it as the
# guide says. kubelet.py runs the pods, always with the programs of this source tree.
# shellcheck source=lib.sh
source "$(dirname "$0")/lib.sh"
if [ "${1:-}" != --inside ]; then
  need curl etcd git jq kube-apiserver kube-controller-manager kubectl openssl python3
  TIMEOUT=1800 on_new_machine kubernetes-update.sh --inside
  say "ok"
  exit
fi

kubelet=$PWD/tests/deploy/kubelet.py
mkdir -p /pods /tmp/{old,new}
git archive 7bb3ab54 deploy | tar -x --strip-components 1 -C /tmp/old
cp -r deploy/kubernetes{,-embedded} /tmp/new
cd /tmp
old/kubernetes/create-secret.sh
cp -r old/kubernetes/secret new/kubernetes
trap 'say "line $LINENO fails"; tail -n 20 ./*.log /pods/*/{log,probe}' ERR

say "starting Kubernetes"
ip link add pods type bridge
ip link set pods address 02:00:00:00:00:01 up
ip address add 10.77.0.1/24 dev pods
openssl genrsa -out key.pem 2048
echo test,admin,admin,system:masters > tokens.csv
etcd --data-dir etcd > etcd.log 2>&1 &
kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certificates --token-auth-file tokens.csv \
  --advertise-address 10.77.0.1 --service-cluster-ip-range 10.78.0.0/24 --disable-admission-plugins ServiceAccount \
  --service-account-issuer test --service-account-{signing-key,key}-file=key.pem > api.log 2>&1 &
export KUBECONFIG=/tmp/kubeconfig
kubectl config set-cluster test --server https://127.0.0.1:6443 --insecure-skip-tls-verify
kubectl config set-credentials test --token test
kubectl config set-context test --cluster test --user test
kubectl config use-context test
eventually kubectl get --raw /readyz
eventually kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
  --controllers statefulset,endpointslice > controllers.log 2>&1 &
kubectl proxy > /dev/null &
eventually curl --fail http://127.0.0.1:8001/readyz
for node in a b; do echo "{\"apiVersion\": \"v1\", \"kind\": \"Node\", \"metadata\": {\"name\": \"$node\"}}"; done | kubectl create -f -
python3 -B "$kubelet" > kubelet.log 2>&1 &

in_pod() { python3 -B "$kubelet" "pinfold-$1" "${@:2}"; }
endpoints() {
  kubectl get endpointslices --selector "kubernetes.io/service-name=$1" --output json \
    | jq -r '.items[].endpoints[]? | select(.conditions.ready).addresses[0]'
}
are_ready() { [ "$(endpoints pinfold | wc -l)" = "$1" ]; }
is_updated() {
  kubectl get statefulset pinfold --output json \
    | jq -e '.status | .observedGeneration == 2 and .updatedReplicas == 3 and .availableReplicas == 3' > /dev/null
}
stop_for_repair() { in_pod "$1" sh -c 'touch /tmp/repair; until [ -s /tmp/repair ]; do sleep 1; done'; }

kubectl apply -k old/kubernetes-embedded
eventually are_ready 3
for number in $(seq 10); do echo "$number" | in_pod 0 ctl add -Q --wait - > /dev/null; done
cid=$(echo kept | in_pod 0 ctl add -Q --wait -)

say "the update keeps the majority"
eventually in_pod 0 ctl health --check
kubectl apply -k new/kubernetes-embedded
credentials=$(sed -n 's/^CLUSTER_CREDENTIALS=//p' new/kubernetes/secret/pinfold.env)
until is_updated; do
  mapfile -t ready < <(endpoints pinfold | shuf)
  [ ${#ready[@]} -ge 2 ]
  # The pods of 0.4.0 close their ports at once, which curl reports with 7.
  curl --silent --show-error --fail --max-time 12 --user "$credentials" -X POST \
    "http://${ready[0]}:9094/pins/bafkqaaa?replication=-1&name=$SECONDS" > /dev/null || [ $? = 7 ]
  sleep 1
done
cat kubelet.log
if grep 'other users of this machine' /pods/*/log; then false; fi

say "each pin gets a copy on the second node"
is_spread() { [ "$(in_pod 2 ctl status --local --filter pinned | grep -c PINNED)" = 12 ]; }
eventually is_spread || eventually is_spread

say "a frozen service is restarted"
kill -STOP "$(pgrep -x consensus-svc | grep -Fxf <(ip netns pids pinfold-1))"
eventually grep 'is frozen' /pods/pinfold-1/log
eventually in_pod 1 ctl health ready

say "a peer that refuses its damaged state is repaired in its pod"
stop_for_repair 1
echo damaged | tee /pods/pinfold-1/data/raft/*.db
in_pod 1 rm /tmp/repair
eventually grep 'to repair the peer' /pods/pinfold-1/log
stop_for_repair 1
in_pod 0 ctl peers invite | grep -o 'pinfold-invite-[A-Za-z0-9_-]*' | tail -n 1 | in_pod 1 ctl rejoin --force
in_pod 1 rm /tmp/repair
eventually in_pod 1 ctl health ready

say "content stays online without a majority"
stop_for_repair 0
stop_for_repair 1
eventually are_ready 0
for address in $(endpoints pinfold-gateway); do curl --silent "http://$address:8080/ipfs/$cid" || true; done | grep -x kept
