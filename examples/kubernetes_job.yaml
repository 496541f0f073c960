apiVersion: batch/v1
kind: Job
metadata:
  name: ${name}
  labels: {app.kubernetes.io/managed-by: parallelz}
spec:
  completionMode: Indexed
  completions: ${pods}
  parallelism: ${pods}
  activeDeadlineSeconds: ${walltime_s}
  ttlSecondsAfterFinished: 3600
  backoffLimitPerIndex: ${retries}
  podFailurePolicy:
    rules:
    - action: ${if_moved}  # if the pod is evicted, or its node is gone
      onPodConditions: [{type: DisruptionTarget, status: "True"}]
    - action: FailIndex  # unless a signal killed the pod, another one would end in the same way
      onExitCodes: {operator: NotIn, values: [0, 137, 143]}
  template:
    metadata:
      labels: {app.kubernetes.io/managed-by: parallelz}
      annotations: ${annotations}
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: ${grace_s}
      containers:
      - name: parallelz
        image: ${image}
        command: ${command}
        resources: ${resources}
        readinessProbe: ${probe}
        volumeMounts: [{name: parallelz, mountPath: /run/parallelz, readOnly: true}]
      volumes:
      - name: parallelz
        secret: {secretName: ${name}, defaultMode: 0444}
