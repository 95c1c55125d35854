<Containers/>
