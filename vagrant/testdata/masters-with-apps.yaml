# For 'make chaos-volumes': the masters run apps of the environment test, too.
name: demo
network: 192.168.56.0/24
host: 192.168.56.1
vip: 192.168.56.100
names: [app-test, app-production]

machines:
  - {name: mm1, role: "master,agent", address: 192.168.56.11, attributes: {env: test}}
  - {name: mm2, role: "master,agent", address: 192.168.56.12, attributes: {env: test}}
  - {name: mm3, role: "master,agent", address: 192.168.56.13, attributes: {env: test}}
  - {name: ms1, role: agent, address: 192.168.56.21, attributes: {env: test}}
  - {name: ms2, role: agent, address: 192.168.56.22, attributes: {env: test}}
