<?xml version="1.0" encoding="Utf-8"?>
<!-- Kühlung -->
<Container xmlns="urn:schemas-cosylab-com:Container:1.0" ImplLang="java"/>
