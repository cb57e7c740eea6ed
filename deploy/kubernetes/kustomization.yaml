# `kubectl apply -k deploy/kubernetes`; use an overlay to set the image, the volume size and the
# namespace (see docs/how-to/cluster.md).
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - account.yaml
  - service.yaml
  - headless.yaml
  - budget.yaml
  - statefulset.yaml
labels:
  - pairs:
      app.kubernetes.io/name: synod
    includeSelectors: true
    includeTemplates: true
images:
  - name: synod
    newName: synod
    newTag: local
