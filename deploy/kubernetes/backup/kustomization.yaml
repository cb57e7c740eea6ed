# `kubectl apply -k deploy/kubernetes/backup`, in the replicas' namespace (see docs/how-to/backup.md). It is separate
# from them, so that deleting the store keeps its backups, and its Services do not select these pods.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - volume.yaml
  - cronjob.yaml
  - reader.yaml
images:
  - name: synod
    newName: synod
    newTag: local
