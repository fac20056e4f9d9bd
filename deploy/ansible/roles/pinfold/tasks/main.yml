- name: Check the cluster secret
  ansible.builtin.assert:
    that: pinfold_secret is match('^[0-9a-fA-F]{64}$')
    fail_msg: pinfold_secret must have 64 hexadecimal digits; create it with `openssl rand -hex 32`
    quiet: true

- name: Install the programs
  ansible.builtin.copy:
    src: "{{ pinfold_programs }}/{{ item }}"
    dest: /usr/local/bin/
    mode: "0755"
  loop: [ctl, consensus-svc, monitor-svc, ipfs-connector, api-gateway]
  when: pinfold_programs | length > 0
  register: pinfold_installed_programs

- name: Install the systemd units
  ansible.builtin.command: /usr/local/bin/ctl install systemd
  register: pinfold_installed_units
  changed_when: "'wrote ' in pinfold_installed_units.stderr"

- name: Create the user
  ansible.builtin.command: systemd-sysusers /etc/sysusers.d/pinfold.conf
  register: pinfold_created_user
  changed_when: "'Creating' in pinfold_created_user.stderr"

- name: Create the folder of the peer
  ansible.builtin.file:
    path: /var/lib/pinfold
    state: directory
    owner: pinfold
    group: pinfold
    mode: "0700"

- name: Prepare the disks
  ansible.builtin.import_tasks: disks.yml
  when: pinfold_disks | length > 0 or pinfold_index | length > 0

- name: Create the folders for content and backups
  ansible.builtin.file:
    path: "{{ item }}"
    state: directory
    owner: pinfold
    group: pinfold
    mode: "0700"
  loop: "{{ pinfold_folders }}"

# Ansible would put a variable of the environment on a command line, where all users of the host can see it.
- name: Create the configuration and the identity of the peer
  ansible.builtin.command:
    cmd: >-
      runuser -u pinfold -- sh -c 'read -r CLUSTER_SECRET && export CLUSTER_SECRET && exec "$@"' sh
      /usr/local/bin/ctl --config /var/lib/pinfold init --if-missing
      {{ '' if pinfold_address is match('(|localhost|127[.].*|::1)$') else pinfold_announce }} {{ pinfold_new_peer }}
      {% for disk in pinfold_disks %} --data {{ disk | quote }}{% endfor %}
      {{ '--index ' ~ pinfold_index | quote if pinfold_index else '' }}
    stdin: "{{ pinfold_secret }}"
    creates: /var/lib/pinfold/service.json
  vars:
    pinfold_protocol: "{{ 'ip6' if ':' in pinfold_address else 'ip4' if pinfold_address is match('[0-9.]+$') else 'dns4' }}"
    pinfold_announce: --set cluster.announce_multiaddress=/{{ pinfold_protocol }}/{{ pinfold_address }}/tcp/9096
  no_log: true
  register: pinfold_created_peer
  failed_when: false

- name: Say why the configuration was not created
  ansible.builtin.fail:
    msg: "{{ pinfold_created_peer.stderr | default(pinfold_created_peer.msg, true) }}"
  when: pinfold_created_peer.rc | default(0) != 0

- name: Read the identity of the first peer
  ansible.builtin.command: sed -n 's/.*"id". *"\([^"]*\)".*/\1/p' /var/lib/pinfold/identity.json
  delegate_to: "{{ pinfold_first_host }}"
  register: pinfold_first_peer
  changed_when: false
  check_mode: false

- name: Look for the state of the first peer
  ansible.builtin.stat:
    path: /var/lib/pinfold/member.json
  register: pinfold_own_state
  when: inventory_hostname == pinfold_first_host

# The other peers cannot answer yet in a new cluster, because their hosts come later in the play.
- name: Decide whether the first peer founds a cluster
  when: inventory_hostname == pinfold_first_host and not pinfold_own_state.stat.exists
  block:
    - name: Look for the state of the other peers
      ansible.builtin.stat:
        path: /var/lib/pinfold/member.json
      delegate_to: "{{ item }}"
      loop: "{{ [] if pinfold_found | bool else pinfold_other_hosts }}"
      register: pinfold_other_states

    - name: Let the first peer found a cluster
      ansible.builtin.command: /usr/local/bin/ctl --config /var/lib/pinfold init --found
      when: pinfold_other_states.results | default([]) | selectattr('stat.exists') | list | length == 0
      changed_when: true

- name: Write the settings
  ansible.builtin.copy:
    dest: /etc/default/pinfold
    mode: "0600"
    content: |
      # Written by Ansible.
      {% macro multiaddress(host) -%}
      {% set address = hostvars[host].pinfold_address | default(hostvars[host].ansible_host, true) | default(host) -%}
      /{{ 'ip6' if ':' in address else 'dns4' }}/{{ address }}/tcp/9096
      {%- endmacro %}
      PINFOLD_BOOTSTRAP={{ multiaddress(pinfold_first_host) }}/p2p/{{ pinfold_first_peer.stdout }}
      {% if inventory_hostname == pinfold_first_host and pinfold_other_hosts %}
      CLUSTER_OTHERPEERS={% for host in pinfold_other_hosts %}{{ multiaddress(host) }}{{ '' if loop.last else ',' }}{% endfor %}

      {% endif %}
      {% for name, value in pinfold_environment | combine(pinfold_host_environment) | dictsort %}
      {{ name }}={{ value }}
      {% endfor %}
  # The settings may contain passwords.
  no_log: true
  register: pinfold_settings

- name: Start or restart the peer
  ansible.builtin.import_tasks: start.yml

# Only a ready peer takes a disk, and all peers are ready only after the last host.
- name: Add the new disks to the existing peers
  ansible.builtin.shell: >-
    mountpoint {{ item.1 | dirname | quote }} && /usr/local/bin/ctl --config /var/lib/pinfold disks add {{ item.1 | quote }}
  delegate_to: "{{ item.0.key }}"
  loop: "{{ pinfold_additions | from_yaml | default({}, true) | dict2items | subelements('value') }}"
  loop_control:
    label: "{{ item.1 }}"
  vars:
    pinfold_additions: |
      {% for host in ansible_play_hosts_all if not hostvars[host].pinfold_is_new | default(true) | bool %}
      {{ host | to_json }}: {{ hostvars[host].pinfold_new_disks | to_json }}
      {% endfor %}
  when: inventory_hostname == ansible_play_hosts_all | last
  changed_when: true
