# kubectl apply --kustomize deploy/kubernetes
# To change names, sizes or the image, list this directory in your own kustomization's `resources`.
# docs/operations/containers.md has an example, and explains how to create the secret.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - metastore.yaml
  - backup.yaml
