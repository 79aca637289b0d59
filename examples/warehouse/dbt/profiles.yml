# The server of deploy/dev/postgres.sh.
shop:
  target: local
  outputs:
    local:
      type: postgres
      host: 127.0.0.1
      port: "{{ env_var('PGPORT', '5433') | as_number }}"
      user: postgres
      password: ""
      dbname: postgres
      schema: public
