# kubectl apply --kustomize deploy/kubernetes
# To change names, sizes or the image, refer to this folder in `resources` of your own kustomization.
# docs/operations/containers.md creates the secret and shows an example.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - metastore.yaml
  - backup.yaml
