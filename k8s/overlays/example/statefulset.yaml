# Any key of the configuration can be set by a variable; here the domain.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: muster
spec:
  template:
    spec:
      containers:
        - name: muster
          env:
            - name: MUSTER_DOMAIN__0__NAME
              value: chat.example.org
            - name: MUSTER_DOMAIN__0__WEB_URL
              value: https://chat.example.org
            - name: MUSTER_ADMIN__ADMINS
              value: '["admin@chat.example.org"]'
