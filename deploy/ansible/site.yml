# Installs or upgrades Pinfold on the hosts of the group "pinfold", one after the other. The first host founds the
# cluster, and the others join it.
#   ansible-playbook -i inventory.yml site.yml
- name: Run a Pinfold cluster
  hosts: pinfold
  become: true
  # While one peer restarts, the others keep the cluster running.
  serial: 1
  max_fail_percentage: 0
  roles:
    - pinfold
